// Carries the calls of one client: coalesces their writes, reconnects, and watches all deadlines with one timer.

import { performance } from "node:perf_hooks";
import { clearTimeout, setImmediate, setTimeout } from "node:timers";
import type { SecureContext } from "node:tls";
import { backoff, type Call } from "./call.js";
import { Cleanups, type EndOp } from "./cleanup.js";
import { Connection, type ConnectionOwner, type Loss } from "./connection.js";
import { AbortError, InvalidArgumentError, type SeriatimError, UnavailableError } from "./errors.js";
import type { Route } from "./route.js";
import type { Session } from "./session.js";
import type { CallOptions } from "./types.js";

const DEFAULT_TIMEOUT_MS = 10_000;
/** How long a client that has never reached a server retries while nothing listens, unless it was given a timeout. */
const MISSING_SERVER_MS = 1000;
/** How long `close` waits for the server to end abandoned transactions. */
const LINGER_MS = 250;
const TIMER_MS_MAX = 60_000;

export interface Settings {
  readonly timeoutMs: number | undefined;
  readonly replyTimeoutMs: number;
  readonly silenceTimeoutMs: number;
  readonly context: SecureContext | undefined;
}

/** What the dispatcher needs of a `Call`, or of a pause. */
export type Task = Pick<Call<never>, "deadline" | "resumeAt" | "signal" | "done" | "send" | "expire" | "fail">;

export class Dispatcher implements ConnectionOwner {
  readonly timeoutMs: number;
  readonly #tasks = new Set<Task>();
  #unsent: Task[] = [];
  readonly #cleanups = new Cleanups();
  /** One listener for each signal: Node warns of a leak when a signal has more than ten. */
  readonly #signals = new Map<AbortSignal, { tasks: Set<Task>; listener: () => void }>();
  #flushScheduled = false;
  #timer: NodeJS.Timeout | undefined;
  #timerAt = Infinity;
  #connection: Connection | undefined;
  #connectAt = 0;
  #connectFailures = 0;
  #redirected = false;
  /** Why there is no connection. */
  #offline: SeriatimError | undefined;
  readonly #missing = new Set<string>();
  readonly #createdAt = performance.now();
  #closing: Promise<void> | undefined;
  #drained: (() => void) | undefined;

  constructor(
    readonly session: Session,
    readonly route: Route,
    readonly settings: Settings,
  ) {
    this.timeoutMs = settings.timeoutMs ?? DEFAULT_TIMEOUT_MS;
  }

  get closed(): boolean {
    return this.#closing !== undefined;
  }

  /** Starts a call. The options have been checked. */
  submit<T>(call: Call<T>, options: CallOptions): Promise<T> {
    const timeoutMs = options.timeoutMs ?? this.timeoutMs;
    if (this.watch(call, timeoutMs, options.signal)) this.enqueue(call);
    return call.promise;
  }

  /** Ends a task at its deadline, on its signal, or when the client closes. Returns false if it has ended already. */
  watch(task: Task, timeoutMs: number, signal: AbortSignal | undefined): boolean {
    if (signal?.aborted) task.fail(new AbortError(signal.reason));
    else if (this.#closing !== undefined) task.fail(closedError());
    else if (timeoutMs <= 0) task.expire(undefined);
    if (task.done) return false;
    task.deadline = performance.now() + timeoutMs;
    if (this.#tasks.add(task).size === 1) this.#timer?.ref();
    this.#wakeBy(task.deadline);
    if (signal !== undefined) this.#listen(task, signal);
    return true;
  }

  enqueue(task: Task): void {
    this.#unsent.push(task);
    this.#scheduleFlush();
  }

  resume(task: Task, afterMs: number): void {
    task.resumeAt = performance.now() + afterMs;
    this.#wakeBy(task.resumeAt);
  }

  finished(task: Task): void {
    if (this.#tasks.delete(task) && this.#tasks.size === 0) this.#timer?.unref();
    const { signal } = task;
    if (signal === undefined) return;
    const entry = this.#signals.get(signal);
    if (entry?.tasks.delete(task) && entry.tasks.size === 0) {
      signal.removeEventListener("abort", entry.listener);
      this.#signals.delete(signal);
    }
  }

  /** Ends a transaction without waiting: now if there is a connection, and otherwise with the next call. */
  cleanUp(op: EndOp, pointer: bigint): void {
    this.#cleanups.add(op, pointer);
    this.#scheduleFlush();
  }

  close(): Promise<void> {
    this.#closing ??= this.#close();
    return this.#closing;
  }

  writable(): void {
    this.#offline = undefined;
    this.route.answered();
    this.#scheduleFlush();
  }

  delivered(): void {
    if (this.#drained !== undefined && this.#isDrained()) this.#drained();
  }

  lost(loss: Loss): void {
    const now = performance.now();
    if (this.#connection?.served) this.#connectFailures = 0;
    this.#connection = undefined;
    this.#offline = loss.error;
    this.#drained?.();
    if (loss.missing) this.#missing.add(this.route.address);
    else this.#missing.delete(this.route.address);
    // A redirect is followed at once, unless members keep naming each other.
    const redirected = this.route.moveOn(loss.leader);
    this.#connectAt = redirected && !this.#redirected ? now : now + backoff(this.#connectFailures++);
    this.#redirected = redirected;
    if (loss.final) {
      for (const task of this.#unsent.splice(0)) task.fail(loss.error);
    } else if (this.#looksMistyped(now)) {
      const error = new UnavailableError(`${loss.error.message}; pass timeoutMs to wait for a server that is starting`, {
        cause: loss.error.cause,
      });
      for (const task of this.#unsent.splice(0)) task.fail(error);
    }
    this.#scheduleFlush();
  }

  /** A server that has answered before is probably restarting. */
  #looksMistyped(now: number): boolean {
    const patient = this.session.server !== undefined || this.settings.timeoutMs !== undefined;
    return !patient && now - this.#createdAt >= MISSING_SERVER_MS && this.route.given.every((address) => this.#missing.has(address));
  }

  #listen(task: Task, signal: AbortSignal): void {
    let entry = this.#signals.get(signal);
    if (entry === undefined) {
      const tasks = new Set<Task>();
      const listener = () => {
        for (const each of tasks) each.fail(new AbortError(signal.reason));
      };
      entry = { tasks, listener };
      this.#signals.set(signal, entry);
      signal.addEventListener("abort", listener);
    }
    entry.tasks.add(task);
    task.signal = signal;
  }

  /** The requests of one turn of the event loop leave in one write. */
  #scheduleFlush(): void {
    if (this.#flushScheduled) return;
    this.#flushScheduled = true;
    setImmediate(this.#flush);
  }

  readonly #flush = (): void => {
    this.#flushScheduled = false;
    const now = performance.now();
    const connection = this.#connection ?? this.#connect(now);
    if (connection === undefined) return;
    if (connection.writable) {
      if (this.#cleanups.size > 0) this.#cleanups.send(connection);
      const tasks = this.#unsent;
      let sent = 0;
      for (; sent < tasks.length && connection.writable; sent++) {
        const task = tasks[sent] as Task;
        if (task.deadline <= now) task.expire(undefined);
        else if (!task.done) task.send(connection, now);
      }
      this.#unsent = sent === tasks.length ? [] : tasks.slice(sent);
      connection.flush(now);
      if (this.#unsent.length > 0 && connection.writable) this.#scheduleFlush();
    }
    if (this.#tasks.size > 0 || connection.stuck) this.#wakeBy(connection.dueAt);
  };

  #connect(now: number): Connection | undefined {
    if (this.#unsent.every((task) => task.done)) return undefined;
    if (now < this.#connectAt) {
      this.#wakeBy(this.#connectAt);
      return undefined;
    }
    const { context, replyTimeoutMs, silenceTimeoutMs } = this.settings;
    const patience = { replyMs: replyTimeoutMs, silenceMs: this.route.hasOthers ? silenceTimeoutMs : Infinity };
    try {
      this.#connection = new Connection(this, this.route.address, context, patience);
    } catch (cause) {
      // Thrown from here, it would end the process.
      this.lost({ error: new InvalidArgumentError("Node refuses the address or the TLS context: check them", { cause }), final: true });
    }
    return this.#connection;
  }

  #wakeBy(at: number): void {
    if (at >= this.#timerAt && this.#timer !== undefined) return;
    clearTimeout(this.#timer);
    const now = performance.now();
    this.#timerAt = Math.min(at, now + TIMER_MS_MAX);
    // The check follows the loop's next poll: after a blocked loop, replies that have arrived must not count as missing.
    this.#timer = setTimeout(() => setImmediate(this.#check), Math.max(1, Math.ceil(this.#timerAt - now)));
    if (this.#tasks.size === 0) this.#timer.unref();
  }

  readonly #check = (): void => {
    clearTimeout(this.#timer);
    this.#timer = undefined;
    const now = performance.now();
    let next = Infinity;
    for (const task of this.#tasks) {
      if (task.deadline <= now) {
        task.expire(this.#offline);
        continue;
      }
      if (task.resumeAt <= now) {
        task.resumeAt = Infinity;
        this.#unsent.push(task);
      }
      next = Math.min(next, task.deadline, task.resumeAt);
    }
    this.#unsent = this.#unsent.filter((task) => !task.done);
    // Only a waiting caller would reconnect, and a session without a connection loses its transactions.
    if (this.#tasks.size === 0 && !this.#connection?.stuck) return;
    this.#connection?.watch(now);
    this.#wakeBy(next);
    this.#flush();
  };

  async #close(): Promise<void> {
    const error = closedError();
    for (const task of this.#tasks) task.fail(error);
    this.#unsent = [];
    if (this.#connection?.server !== undefined && !this.#isDrained()) {
      let timer: NodeJS.Timeout | undefined;
      await new Promise<void>((resolve) => {
        this.#drained = resolve;
        timer = setTimeout(resolve, LINGER_MS);
        this.#scheduleFlush();
      });
      clearTimeout(timer);
    }
    this.#connection?.end({ error });
    clearTimeout(this.#timer);
  }

  #isDrained(): boolean {
    return this.#cleanups.size === 0 && this.#connection?.inFlight === 0;
  }
}

function closedError(): UnavailableError {
  return Object.assign(new UnavailableError("the client is closed: connect a new one"), { retryable: false });
}
