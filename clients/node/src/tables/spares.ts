// Spares: transactions that are begun beside a commit, for a later transaction that only writes. See "Spares" in TABLES.md.

import { performance } from "node:perf_hooks";
import { setTimeout } from "node:timers";
import type { Connection } from "../connection.js";
import type { Dispatcher } from "../dispatcher.js";
import { Action, Op } from "../wire.js";
import { abort, readPointer } from "./calls.js";
import { type Begin, writeBegin } from "./records.js";

const AGE_MS = 100;
const LIFETIME_MS_MIN = 1000;
const LIFETIME_MS_MAX = 30_000;
const SPARES_MAX = 256;
const OPTIONS_MAX = 64;
const PAUSE_MIN = 4;
const PAUSE_MAX = 4096;

interface Spare {
  readonly options: string;
  readonly pointer: bigint;
  readonly connection: Connection;
  readonly arrivedAt: number;
}

/** How one transaction commits. */
export interface Plan {
  /** The spare to commit in, or 0. */
  readonly pointer: bigint;
  /** Whether the commit should have a begin beside it. */
  readonly wantsNext: boolean;
}

function optionsOf({ flags, lifetimeMs, label }: Begin): string {
  return `${flags} ${lifetimeMs} ${label}`;
}

export function allowsSpare({ lifetimeMs }: Begin): boolean {
  return lifetimeMs === 0 || (LIFETIME_MS_MIN <= lifetimeMs && lifetimeMs <= LIFETIME_MS_MAX);
}

export class Spares {
  readonly #dispatcher: Dispatcher;
  /** Oldest first. */
  readonly #ready: Spare[] = [];
  /** The number of begins without a reply. */
  #asked = 0;
  /** The time of the last commit with each set of options. */
  readonly #committedAt = new Map<string, number>();
  /** The length of the next pause follows from it. */
  #pause = 0;
  /** The number of transactions that the current pause has left. */
  #skips = 0;
  #hasTimer = false;

  constructor(dispatcher: Dispatcher) {
    this.#dispatcher = dispatcher;
  }

  /** Takes the newest spare with the options of this begin, if there is one. */
  take(begin: Begin): Plan {
    if (this.#skips > 0) {
      this.#skips--;
      return { pointer: 0n, wantsNext: false };
    }
    const options = optionsOf(begin);
    const oldest = performance.now() - AGE_MS;
    for (let at = this.#ready.length - 1; at >= 0; at--) {
      const spare = this.#ready[at] as Spare;
      if (spare.options === options && spare.arrivedAt > oldest && !spare.connection.ended) {
        this.#ready.splice(at, 1);
        return { pointer: spare.pointer, wantsNext: true };
      }
    }
    return { pointer: 0n, wantsNext: (this.#committedAt.get(options) ?? -Infinity) > oldest };
  }

  /** Asks for a spare. The request is no call, so it is never repeated and does not keep the process alive. */
  begin(connection: Connection, begin: Begin): void {
    if (this.#ready.length + this.#asked >= SPARES_MAX) return;
    const refused = (): void => {
      this.#asked--;
      this.noteMiss();
    };
    const out = connection.start({
      op: Op.transaction,
      replied: (reader) => {
        if (reader.u8() !== 0) return refused();
        this.#ready.push({ options: optionsOf(begin), pointer: readPointer(reader, 0n), connection, arrivedAt: performance.now() });
        this.#asked--;
        if (this.#dispatcher.closed) this.#abortOlder(Infinity);
        else if (!this.#hasTimer) this.#expire();
      },
      refused,
      failed: refused,
      lost: refused,
    });
    writeBegin(out.u64(0n), { ...begin, run: 0, site: 0 });
    out.u8(Action.write).endFrame();
    this.#asked++;
  }

  /** Records the commit of a transaction that could have used a spare. */
  noteCommit(begin: Begin, usedSpare: boolean): void {
    if (this.#committedAt.size >= OPTIONS_MAX) this.#committedAt.clear();
    this.#committedAt.set(optionsOf(begin), performance.now());
    if (usedSpare) this.#pause >>= 1;
  }

  /** Records that the begin or the commit of a spare has failed. */
  noteMiss(): void {
    this.#pause = Math.min(Math.max(4 * this.#pause, PAUSE_MIN), PAUSE_MAX);
    this.#skips = this.#pause;
  }

  /** Aborts all spares. True if the close has to wait for replies, or the server would count spares as abandoned. */
  close(): boolean {
    const hasAny = this.#ready.length + this.#asked > 0;
    this.#abortOlder(Infinity);
    return hasAny;
  }

  #expire(): void {
    const now = performance.now();
    this.#abortOlder(now - AGE_MS);
    const oldest = this.#ready[0];
    this.#hasTimer = oldest !== undefined;
    if (oldest !== undefined) setTimeout(() => this.#expire(), Math.ceil(oldest.arrivedAt + AGE_MS - now)).unref();
  }

  #abortOlder(time: number): void {
    while ((this.#ready[0]?.arrivedAt ?? Infinity) < time) abort(this.#dispatcher, (this.#ready.shift() as Spare).pointer);
  }
}
