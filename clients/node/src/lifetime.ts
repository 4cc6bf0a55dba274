import { performance } from "node:perf_hooks";
import { ExpiredError } from "./errors.js";

const SHORT_MS_DEFAULT = 30_000;
const LONG_MS_DEFAULT = 24 * 3_600_000;

/** @internal */
export function deadlineOf(askedAt: number, long: boolean, lifetimeMs: number | undefined): number {
  return askedAt + ((lifetimeMs ?? (long ? LONG_MS_DEFAULT : SHORT_MS_DEFAULT)) || Infinity);
}

/**
 * For how long a transaction may write and read. Both count from before the begin was sent, so the client stops no later than
 * the server.
 * @internal
 */
export class Lifetime {
  readonly deadline: number;
  readonly #agedAt: number;

  constructor(askedAt: number, long: boolean, lifetimeMs: number | undefined, snapshotAgeMs: number) {
    this.deadline = deadlineOf(askedAt, long, lifetimeMs);
    this.#agedAt = askedAt + snapshotAgeMs;
  }

  /** Whether only the open transaction keeps its snapshot's versions in the stores. */
  get aged(): boolean {
    return performance.now() > this.#agedAt;
  }

  readableUntil(open: boolean): number {
    return open ? Math.max(this.#agedAt, this.deadline) : this.#agedAt;
  }

  /** An invalid transaction is forgotten some time after its deadline, and a later write would look committed. */
  checkDeadline(): void {
    if (performance.now() >= this.deadline) {
      throw new ExpiredError("the transaction has passed its deadline, and may write no more: raise its lifetimeMs");
    }
  }
}
