// Finds the promises that the function of a run leaves behind, as `Promise.all` does when one of them rejects.
//
// Promise hooks slow every promise of the process. So they are on only while a function with rollbacks may write outside a flush, and
// during rollbacks that no refusal has caused.

import { installHooks } from "./hooks.js";

type Promises = Set<Promise<unknown>>;

const owners = new WeakMap<Promise<unknown>, Promises>();
const watched = new Set<Promises>();
/** Receives the promises that the running code creates. */
let current: Promises | undefined;
let stopHooks: (() => void) | undefined;

function leave(): void {
  current = undefined;
}

function startHooks(): typeof stopHooks {
  return installHooks({
    init(promise) {
      if (current === undefined) return;
      owners.set(promise, current);
      current.add(promise);
    },
    settled: (promise) => void owners.get(promise)?.delete(promise),
    before(promise) {
      current = owners.get(promise);
    },
    after: leave,
  });
}

/** @internal */
export class Pending {
  #promises: Promises | undefined;

  /** Calls the function. The promises that its caller creates afterwards do not count. */
  call<T>(work: () => T): T {
    const outer = current;
    try {
      return work();
    } finally {
      current = outer;
    }
  }

  /** From here on, the promises of the running code count, and those of its continuations. */
  watch(): void {
    this.#promises ??= new Set();
    if (current === this.#promises) return;
    if (watched.size === 0) stopHooks = startHooks();
    watched.add(this.#promises);
    current = this.#promises;
    queueMicrotask(leave); // No hook follows code that is not a continuation.
  }

  /** Whether the running code is among the watched. */
  get isRunning(): boolean {
    return current !== undefined && current === this.#promises;
  }

  /** Returns whether a promise may have yet to settle. A runtime without promise hooks can never rule that out. */
  stop(): boolean {
    if (this.#promises === undefined || !watched.delete(this.#promises)) return false;
    if (watched.size === 0) {
      stopHooks?.();
      leave();
    }
    return stopHooks === undefined || this.#promises.size > 0;
  }
}
