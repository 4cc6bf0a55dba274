// Spares: transactions that a commit begins, for a later transaction that only writes. See "Spares" in TABLES.md.

import { performance } from "node:perf_hooks";
import { setTimeout } from "node:timers";
import type { Connection } from "../connection.js";
import type { Dispatcher } from "../dispatcher.js";
import { abort } from "./calls.js";
import type { Begin } from "./records.js";

const AGE_MS = 100;
const LIFETIME_MS_MIN = 1000;
const LIFETIME_MS_MAX = 30_000;
const SPARES_MAX = 4096;
const OPTIONS_MAX = 64;
const PAUSE_MIN = 4;
const PAUSE_MAX = 4096;

interface Spare {
  readonly pointer: bigint;
  readonly arrivedAt: number;
}

/** How one transaction commits. */
export interface Plan {
  /** The spare to commit in, or 0. */
  readonly pointer: bigint;
  /** Whether the commit should ask for the next spare. */
  readonly wantsNext: boolean;
}

/** A number is the much cheaper key, and most transactions have no label. */
type Options = number | string;

function optionsOf({ flags, lifetimeMs, label }: Begin): Options {
  const numbers = (lifetimeMs << 8) | flags;
  return label === "" ? numbers : `${numbers} ${label}`;
}

export function allowsSpare({ lifetimeMs }: Begin): boolean {
  return lifetimeMs === 0 || (LIFETIME_MS_MIN <= lifetimeMs && lifetimeMs <= LIFETIME_MS_MAX);
}

export class Spares {
  readonly #dispatcher: Dispatcher;
  /** For each set of options, oldest first. */
  readonly #ready = new Map<Options, Spare[]>();
  #count = 0;
  /** The one to which the spares belong. */
  #connection: Connection | undefined;
  /** The time of the last commit with each set of options. */
  readonly #committedAt = new Map<Options, number>();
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
    this.#forgetLost();
    const spares = this.#ready.get(options);
    const newest = spares?.at(-1);
    if (newest !== undefined && newest.arrivedAt > oldest) {
      spares?.pop();
      return { pointer: newest.pointer, wantsNext: --this.#count < SPARES_MAX };
    }
    return { pointer: 0n, wantsNext: this.#count < SPARES_MAX && (this.#committedAt.get(options) ?? -Infinity) > oldest };
  }

  /** Takes the spare of a reply, whether or not a caller still waits for that reply. */
  add(begin: Begin, pointer: bigint, connection: Connection): void {
    this.#forgetLost();
    this.#connection = connection;
    const options = optionsOf(begin);
    const spare = { pointer, arrivedAt: performance.now() };
    const spares = this.#ready.get(options);
    if (spares === undefined) this.#ready.set(options, [spare]);
    else spares.push(spare);
    this.#count++;
    if (this.#dispatcher.closed) this.#abortOlder(Infinity);
    else if (!this.#hasTimer) this.#expire();
  }

  /** Records that a transaction that could have used a spare has committed, or has failed a condition. */
  noteCommit(begin: Begin, usedSpare: boolean): void {
    if (this.#committedAt.size >= OPTIONS_MAX) this.#committedAt.clear();
    this.#committedAt.set(optionsOf(begin), performance.now());
    if (usedSpare) this.#pause >>= 1;
  }

  /** Records that the commit of a spare has failed. */
  noteMiss(): void {
    this.#pause = Math.min(Math.max(4 * this.#pause, PAUSE_MIN), PAUSE_MAX);
    this.#skips = this.#pause;
  }

  /** Aborts all spares. True if the close has to wait for replies, or the server would count spares as abandoned. */
  close(): boolean {
    this.#forgetLost();
    const hasAny = this.#count > 0;
    this.#abortOlder(Infinity);
    return hasAny;
  }

  /** Spares end with their connection. */
  #forgetLost(): void {
    if (!this.#connection?.ended) return;
    this.#connection = undefined;
    this.#ready.clear();
    this.#count = 0;
  }

  #expire(): void {
    this.#forgetLost();
    const now = performance.now();
    const oldest = this.#abortOlder(now - AGE_MS);
    this.#hasTimer = oldest < Infinity;
    if (this.#hasTimer) setTimeout(() => this.#expire(), Math.ceil(oldest + AGE_MS - now)).unref();
  }

  /** Returns when the oldest of the other spares has arrived. */
  #abortOlder(time: number): number {
    let oldest = Infinity;
    for (const [options, spares] of this.#ready) {
      const kept = spares.findIndex((spare) => spare.arrivedAt >= time);
      const expired = spares.splice(0, kept < 0 ? spares.length : kept);
      for (const { pointer } of expired) abort(this.#dispatcher, pointer);
      this.#count -= expired.length;
      if (spares[0] === undefined) this.#ready.delete(options);
      else oldest = Math.min(oldest, spares[0].arrivedAt);
    }
    return oldest;
  }
}
