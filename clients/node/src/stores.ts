import { performance } from "node:perf_hooks";
import * as check from "./arguments.js";
import type { Dispatcher } from "./dispatcher.js";
import { readStoreResult } from "./replies.js";
import { ask } from "./requests.js";
import type { CallOptions } from "./types.js";
import { Op, type Reader } from "./wire.js";

/** Stands for the stores that have no name. Nobody cleans it. */
const PLACEHOLDER = "unregistered participants";
/** For how long a registration is trusted. An operator may remove it, and a restore may lose it. */
const TRUSTED_MS = 5000;

/**
 * The stores that a client has registered. The server forgets no invalid transaction that one of them may hold.
 * @internal
 */
export class Stores {
  readonly #dispatcher: Dispatcher;
  /** The boot token, and the time before the latest request that succeeded. */
  readonly #asked = new Map<string, { readonly boot: bigint | undefined; readonly at: number }>();
  readonly #pending = new Map<string, Promise<unknown>>();
  readonly #byProgram = new Set<string>();

  constructor(dispatcher: Dispatcher) {
    this.#dispatcher = dispatcher;
  }

  async register(name: string, options: CallOptions): Promise<boolean> {
    const isNew = await this.#ask(name, options);
    this.#byProgram.add(name);
    return isNew;
  }

  /** Registers the stores that a participant may write to. Returns nothing if that has just been done. */
  ensure(storeName: string | undefined, options: CallOptions = check.NO_OPTIONS): Promise<unknown> | undefined {
    if (storeName !== undefined || this.#byProgram.size === 0) return this.#renew(storeName ?? PLACEHOLDER, options);
    const pending = [...this.#byProgram].flatMap((name) => this.#renew(name, options) ?? []);
    return pending.length === 0 ? undefined : Promise.all(pending);
  }

  #renew(name: string, options: CallOptions): Promise<unknown> | undefined {
    const asked = this.#asked.get(name);
    const boot = this.#dispatcher.session.server?.boot;
    if (asked !== undefined && asked.boot === boot && performance.now() - asked.at < TRUSTED_MS) return undefined;
    // Other callers must not inherit a deadline or a cancellation.
    if (options.signal !== undefined || options.timeoutMs !== undefined) return this.#ask(name, options);
    const pending = this.#pending.get(name) ?? this.#ask(name, options).finally(() => this.#pending.delete(name));
    this.#pending.set(name, pending);
    return pending;
  }

  async #ask(name: string, options: CallOptions): Promise<boolean> {
    const read = (reader: Reader): boolean => {
      readStoreResult(reader);
      return reader.flag();
    };
    const asked = { boot: this.#dispatcher.session.server?.boot, at: performance.now() };
    const isNew = await ask(this.#dispatcher, Op.registerStore, options, (out) => out.text(name), read);
    this.#asked.set(name, asked);
    this.#dispatcher.session.registersStores ||= name !== PLACEHOLDER;
    return isNew;
  }
}
