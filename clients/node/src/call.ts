// A call: one promise, with as many requests as it takes until its deadline.

import { backoff } from "./backoff.js";
import type { Connection, Request } from "./connection.js";
import type { Dispatcher, Task } from "./dispatcher.js";
import { OverloadedError, rejection, type SeriatimError, UnavailableError } from "./errors.js";
import type { Refusal } from "./replies.js";
import type { Reader, Writer } from "./wire.js";

export abstract class Call<T> implements Task {
  readonly promise: Promise<T>;
  startedAt = 0;
  deadline = Infinity;
  /** For how much of its time the event loop was blocked. */
  blockedMs = 0;
  /** The end of the pause before its next request. */
  resumeAt = Infinity;
  signal: AbortSignal | undefined;
  /** The caller has its result. A request may still be in flight. */
  done = false;
  previous: Task | undefined;
  next: Task | undefined;
  protected readonly dispatcher: Dispatcher;
  #resolve!: (value: T | Promise<T>) => void;
  #failures = 0;
  #why: SeriatimError | undefined;

  constructor(dispatcher: Dispatcher) {
    this.dispatcher = dispatcher;
    this.promise = new Promise((resolve) => {
      this.#resolve = resolve;
    });
  }

  /** Encodes the next request. */
  abstract send(connection: Connection, now: number): void;

  succeed(value: T): void {
    if (this.#finish()) this.#resolve(value);
  }

  fail(error: SeriatimError): void {
    if (this.#finish()) this.#resolve(rejection(error));
  }

  /** Sends again after a pause. */
  retry(why: SeriatimError, leastMs = 0): void {
    this.#why = why;
    if (!this.done) this.dispatcher.resume(this, Math.max(leastMs, backoff(this.#failures++)));
  }

  /** The deadline has passed. `reason` is the error, if the client knows one that is not peculiar to this call. */
  expire(reason: SeriatimError | undefined): void {
    const cause = this.#why;
    if (cause instanceof OverloadedError) this.fail(cause);
    else if (reason !== undefined) this.fail(reason);
    else if (cause === undefined) this.fail(new UnavailableError("no reply before the deadline: check the server, or raise timeoutMs"));
    else this.fail(new UnavailableError(`no reply before the deadline; the last attempt failed with: ${cause.message}`, { cause }));
  }

  refused(refusal: Refusal): void {
    if (!refusal.transient) this.fail(refusal.error);
    else if (refusal.closes) this.#resend(refusal.error);
    else this.retry(refusal.error);
  }

  failed(error: SeriatimError): void {
    if (error instanceof OverloadedError) this.retry(error);
    else this.fail(error);
  }

  lost(why: SeriatimError): void {
    this.#resend(why);
  }

  /** Sends again without a pause of its own: those between connections are the client's. */
  #resend(why: SeriatimError): void {
    this.#why = why;
    if (!this.done) this.dispatcher.enqueue(this);
  }

  #finish(): boolean {
    if (this.done) return false;
    this.done = true;
    this.dispatcher.finished(this);
    return true;
  }
}

/** A wait that needs no server. It resolves at its deadline, and like any call fails on its signal or when the client closes. */
export class Pause extends Call<undefined> {
  send(): void {}

  override expire(): void {
    this.succeed(undefined);
  }
}

export function pause(dispatcher: Dispatcher, ms: number, signal: AbortSignal | undefined): Promise<void> {
  const call = new Pause(dispatcher);
  dispatcher.watch(call, ms, signal);
  return call.promise;
}

/** A request that is safe to repeat. `read` may throw the call's error; after an overload the call is retried. */
export class SimpleCall<T> extends Call<T> implements Request {
  /** Those of its frame. */
  protected flags = 0;

  constructor(
    dispatcher: Dispatcher,
    readonly op: number,
    private readonly write: (out: Writer) => void,
    private readonly read: (reader: Reader) => T,
  ) {
    super(dispatcher);
  }

  send(connection: Connection): void {
    this.write(connection.start(this, this.flags));
    connection.out.endFrame();
  }

  replied(reader: Reader): void {
    const value = this.read(reader);
    reader.end();
    this.succeed(value);
  }
}
