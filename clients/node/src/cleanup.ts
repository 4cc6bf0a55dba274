import { performance } from "node:perf_hooks";
import { backoff } from "./backoff.js";
import type { Connection, Request } from "./connection.js";
import { Action, Op } from "./wire.js";

/** How many are sent after each pause, while the server denies them. */
const DENIED_MAX = 64;

export type EndOp = typeof Op.abort | typeof Op.invalidate | typeof Op.transaction;

export interface Cleanup {
  readonly op: EndOp;
  readonly pointer: bigint;
  /** The transaction's deadline. After it, the request is not repeated. */
  readonly until: number;
}

/** Requests that end transactions. Nobody waits for them, and they are repeated until the server takes them. */
export class Cleanups {
  /** By op and pointer, so that a caller who repeats a denied request adds none. */
  readonly #waiting = new Map<string, Cleanup>();
  readonly #changed: () => void;
  #inFlight = 0;
  #until = 0;
  #denials = 0;
  #resumeAt = 0;

  /** @param changed Called when there is more to send. */
  constructor(changed: () => void) {
    this.#changed = changed;
  }

  get size(): number {
    return this.#waiting.size;
  }

  /** When `send` has something to do. */
  get dueAt(): number {
    return this.#waiting.size > 0 ? this.#resumeAt : Infinity;
  }

  /** Whether one is worth a new connection. */
  needConnection(now: number): boolean {
    return this.#waiting.size + this.#inFlight > 0 && now < this.#until;
  }

  add(cleanup: Cleanup): void {
    this.#until = Math.max(this.#waiting.size + this.#inFlight > 0 ? this.#until : 0, cleanup.until);
    this.#waiting.set(`${cleanup.op} ${cleanup.pointer}`, cleanup);
    this.#changed();
  }

  send(connection: Connection, now: number): void {
    if (now < this.dueAt) return;
    let left = this.#denials > 0 ? DENIED_MAX : Infinity;
    for (const [key, cleanup] of this.#waiting) {
      if (left-- === 0) break;
      this.#waiting.delete(key);
      const ended = (again: boolean): void => {
        if (again && performance.now() < cleanup.until) this.add(cleanup);
        this.#inFlight--;
      };
      const request: Request = {
        op: cleanup.op,
        replied: () => {
          this.#denials = 0;
          this.#resumeAt = 0;
          if (this.#waiting.size > 0) this.#changed();
          ended(false);
        },
        refused: ({ error, closes }) => {
          if (error.retryable && !closes) this.#pause();
          ended(error.retryable);
        },
        failed: () => ended(false),
        lost: () => ended(true),
      };
      this.#inFlight++;
      const out = connection.start(request).u64(cleanup.pointer);
      if (cleanup.op === Op.transaction) out.u8(Action.abort);
      out.endFrame();
    }
    if (this.#denials > 0) this.#pause();
  }

  #pause(): void {
    const now = performance.now();
    if (this.#resumeAt <= now) this.#resumeAt = now + backoff(this.#denials++);
  }
}
