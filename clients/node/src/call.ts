// A call: one promise, with as many requests as it takes until its deadline.

import type { Connection, Request } from "./connection.js";
import type { Dispatcher } from "./dispatcher.js";
import { OverloadedError, type SeriatimError, UnavailableError } from "./errors.js";
import type { Refusal } from "./replies.js";
import type { Reader, Writer } from "./wire.js";

/** A random pause in ms after this many earlier failures: at most 2 at first, and at most 250 in the end. */
export function backoff(failures: number): number {
  return Math.random() * Math.min(2 * 2 ** failures, 250);
}

export abstract class Call<T> {
  readonly promise: Promise<T>;
  deadline = Infinity;
  /** The end of the pause before its next request. */
  resumeAt = Infinity;
  signal: AbortSignal | undefined;
  /** The caller has its result. A request may still be in flight. */
  done = false;
  protected readonly dispatcher: Dispatcher;
  #resolve!: (value: T) => void;
  #reject!: (error: SeriatimError) => void;
  #failures = 0;
  #why: SeriatimError | undefined;

  constructor(dispatcher: Dispatcher) {
    this.dispatcher = dispatcher;
    this.promise = new Promise((resolve, reject) => {
      this.#resolve = resolve;
      this.#reject = reject;
    });
  }

  /** Encodes the next request. */
  abstract send(connection: Connection, now: number): void;

  succeed(value: T): void {
    if (this.#finish()) this.#resolve(value);
  }

  fail(error: SeriatimError): void {
    if (this.#finish()) this.#reject(error);
  }

  /** Sends again after a pause. */
  retry(why: SeriatimError): void {
    this.#why = why;
    if (!this.done) this.dispatcher.resume(this, backoff(this.#failures++));
  }

  /** The deadline has passed. `offline` says why there is no connection. */
  expire(offline: SeriatimError | undefined): void {
    const cause = offline ?? this.#why;
    if (cause instanceof OverloadedError) this.fail(cause);
    else if (cause === undefined) this.fail(new UnavailableError("no reply before the deadline: check the server, or raise timeoutMs"));
    else this.fail(new UnavailableError(`no reply before the deadline; the last attempt failed with: ${cause.message}`, { cause }));
  }

  refused(refusal: Refusal): void {
    if (refusal.transient) this.retry(refusal.error);
    else this.fail(refusal.error);
  }

  failed(error: SeriatimError): void {
    if (error instanceof OverloadedError) this.retry(error);
    else this.fail(error);
  }

  lost(why: SeriatimError): void {
    this.retry(why);
  }

  #finish(): boolean {
    if (this.done) return false;
    this.done = true;
    this.dispatcher.finished(this);
    return true;
  }
}

/** A request that is safe to repeat. `read` may throw the call's error; after an overload the call is retried. */
export class SimpleCall<T> extends Call<T> implements Request {
  constructor(
    dispatcher: Dispatcher,
    readonly op: number,
    private readonly write: (out: Writer) => void,
    private readonly read: (reader: Reader) => T,
  ) {
    super(dispatcher);
  }

  send(connection: Connection): void {
    this.write(connection.start(this));
    connection.out.endFrame();
  }

  replied(reader: Reader): void {
    const value = this.read(reader);
    reader.end();
    this.succeed(value);
  }
}
