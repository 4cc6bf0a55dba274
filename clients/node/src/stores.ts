import * as check from "./arguments.js";
import type { Dispatcher } from "./dispatcher.js";
import { readStoreResult } from "./replies.js";
import { ask } from "./requests.js";
import type { CallOptions } from "./types.js";
import { Op, type Reader } from "./wire.js";

/** Stands for the stores that have no name. Nobody cleans it. */
const PLACEHOLDER = "unregistered participants";

/**
 * The stores that a client has registered. The server forgets no invalid transaction that one of them may hold.
 * @internal
 */
export class Stores {
  readonly #dispatcher: Dispatcher;
  readonly #registered = new Set<string>();
  readonly #pending = new Map<string, Promise<unknown>>();
  /** The program registers its stores itself. */
  #told = false;

  constructor(dispatcher: Dispatcher) {
    this.#dispatcher = dispatcher;
  }

  async register(name: string, options: CallOptions): Promise<boolean> {
    const isNew = await this.#ask(name, options);
    this.#told = true;
    return isNew;
  }

  /** Registers the store of a participant. Returns nothing if that is done. */
  ensure(storeName: string | undefined, options: CallOptions = check.NO_OPTIONS): Promise<unknown> | undefined {
    const name = storeName ?? PLACEHOLDER;
    if (this.#registered.has(name) || (storeName === undefined && this.#told)) return undefined;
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
    const isNew = await ask(this.#dispatcher, Op.registerStore, options, (out) => out.text(name), read);
    this.#registered.add(name);
    return isNew;
  }
}
