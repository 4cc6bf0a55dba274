// Carries the calls of one client: coalesces their writes, reconnects, and watches all deadlines with one timer.

import { performance } from "node:perf_hooks";
import { clearTimeout, setImmediate, setTimeout } from "node:timers";
import type { SecureContext } from "node:tls";
import { isLocal, type Place } from "./address.js";
import { Cleanups, type EndOp } from "./cleanup.js";
import { Connection, type ConnectionOwner, type Loss, type Request } from "./connection.js";
import { AbortError, InvalidArgumentError, type SeriatimError, UnavailableError, UntrustedError } from "./errors.js";
import { Route } from "./route.js";
import type { Session } from "./session.js";
import { type Listed, TaskList } from "./task-list.js";
import type { CallOptions } from "./types.js";
import { Op } from "./wire.js";

const DEFAULT_TIMEOUT_MS = 10_000;
/** How long a client that has never reached a server retries while nothing listens, unless it was given a timeout. */
const MISSING_SERVER_MS = 1000;
/** How long `close` waits for the server to end abandoned transactions. */
const LINGER_MS = 250;
const TURN_MS = 1000;
/** The longest wait of the timer. Its delays show for how long the event loop was blocked. */
const TICK_MS = 100;
/** A shorter delay of the timer is ordinary. */
const BLOCKED_MS_MIN = 50;
/** A socket that is connecting keeps the process alive. Between turns that nobody awaits, the process gets this long to end. */
const EXIT_MS = 10;
const PLAIN_TOKEN =
  "the token would cross the network in plain text: turn TLS on with the option tls, or pass { trustNetwork: true } if the network is safe";
/** Makes a follower name the leader, which alone keeps the session's transactions open. */
const PROBE: Request = { op: Op.status, replied() {}, refused() {}, failed() {}, lost() {} };

export interface Settings {
  readonly timeoutMs: number | undefined;
  readonly replyTimeoutMs: number;
  readonly silenceTimeoutMs: number;
  readonly trustNetwork: boolean;
}

/** What the dispatcher needs of a call. `call.ts` describes the members. */
export interface Task extends Listed<Task> {
  startedAt: number;
  deadline: number;
  blockedMs: number;
  resumeAt: number;
  signal: AbortSignal | undefined;
  done: boolean;
  send(connection: Connection, now: number): void;
  expire(reason: SeriatimError | undefined): void;
  fail(error: SeriatimError): void;
  lost(why: SeriatimError): void;
}

export class Dispatcher implements ConnectionOwner {
  readonly timeoutMs: number;
  readonly replyMs: number;
  /** For TLS. It is set before the first call. */
  context: SecureContext | undefined;
  readonly #route: Route;
  readonly #tasks = new TaskList<Task>();
  #unsent: Task[] = [];
  readonly #cleanups = new Cleanups(() => this.#scheduleFlush());
  /** One listener for each signal: Node warns of a leak when a signal has more than ten. */
  readonly #signals = new Map<AbortSignal, { tasks: Set<Task>; listener: () => void }>();
  #flushScheduled = false;
  #timer: NodeJS.Timeout | undefined;
  #timerAt = Infinity;
  #checkedAt = 0;
  /** When the tasks that the timer does not cover yet need it. */
  #newDueAt = Infinity;
  #connection: Connection | undefined;
  #lostAt = -Infinity;
  /** The number of transactions that need a connection to stay open, and the latest of their deadlines. */
  #held = 0;
  #heldUntil = 0;
  readonly #createdAt = performance.now();
  #closing: Promise<void> | undefined;
  #drained: (() => void) | undefined;

  constructor(
    readonly session: Session,
    private readonly places: readonly Place[],
    readonly settings: Settings,
  ) {
    this.timeoutMs = settings.timeoutMs ?? DEFAULT_TIMEOUT_MS;
    this.replyMs = settings.replyTimeoutMs;
    this.#route = new Route(places, Math.min(TURN_MS, settings.silenceTimeoutMs), () => this.#scheduleFlush());
  }

  get silenceMs(): number {
    return Math.min(this.#route.hasOthers ? this.settings.silenceTimeoutMs : Infinity, this.session.tables ? this.replyMs / 2 : Infinity);
  }

  get turnMs(): number {
    const delaysExit = this.#tasks.isEmpty && this.#connection?.connecting;
    return Math.min(this.#route.turnMs, delaysExit ? TURN_MS : Infinity);
  }

  get closed(): boolean {
    return this.#closing !== undefined;
  }

  /** A dispatcher with the same settings, which connects at its first call. It does not depend on this one, which may be closed. */
  sibling(): Dispatcher {
    return Object.assign(new Dispatcher(this.session.sibling(), this.places, this.settings), { context: this.context });
  }

  /** Starts a call. The options have been checked. */
  submit<T>(call: Task & { readonly promise: Promise<T> }, options: CallOptions): Promise<T> {
    try {
      if (this.watch(call, options.timeoutMs ?? this.timeoutMs, options.signal)) this.enqueue(call);
    } catch (error) {
      // The caller's stack is full, or its signal throws. Nobody would handle a later rejection.
      call.done = true;
      throw error;
    }
    return call.promise;
  }

  /** Ends a task at its deadline, on its signal, or when the client closes. Returns false if it has ended already. */
  watch(task: Task, timeoutMs: number, signal: AbortSignal | undefined): boolean {
    if (signal?.aborted) task.fail(new AbortError(signal.reason));
    else if (this.#closing !== undefined) task.fail(closedError());
    else if (timeoutMs <= 0) task.expire(undefined);
    if (task.done) return false;
    task.startedAt = performance.now();
    task.deadline = task.startedAt + timeoutMs;
    // The flush sets the timer: a stack that overflows inside Node's timers breaks them for the whole process.
    this.#scheduleFlush();
    this.#newDueAt = Math.min(this.#newDueAt, task.deadline, task.startedAt + TICK_MS);
    this.#tasks.add(task);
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
    if (this.#tasks.delete(task) && this.#tasks.isEmpty) this.#timer?.unref();
    const { signal } = task;
    if (signal === undefined) return;
    const entry = this.#signals.get(signal);
    if (entry?.tasks.delete(task) && entry.tasks.size === 0) {
      signal.removeEventListener("abort", entry.listener);
      this.#signals.delete(signal);
    }
  }

  /** Ends a transaction in the background. `until` is its deadline. */
  cleanUp(op: EndOp, pointer: bigint, until: number): void {
    this.#cleanups.add({ op, pointer, until });
  }

  /** Stays connected for an open transaction: until `release`, or its deadline if the program abandons it. */
  hold(until: number): void {
    if (this.#held++ === 0 || until > this.#heldUntil) this.#heldUntil = until;
    if (this.#connection === undefined || this.#timer === undefined) this.#scheduleFlush();
  }

  release(): void {
    this.#held--;
  }

  /** @param lingers A table server's spares or Takes are still to be ended, so the close waits briefly for all replies. */
  close(lingers = false): Promise<void> {
    this.#closing ??= this.#close(lingers);
    return this.#closing;
  }

  writable(): void {
    this.#route.welcomed();
    this.#scheduleFlush();
  }

  delivered(): void {
    if (this.#drained !== undefined && this.#isDrained()) this.#drained();
  }

  lost(loss: Loss): void {
    this.#lostAt = performance.now();
    this.#route.lost(loss, this.#connection?.served === true, this.#lostAt);
    this.#connection = undefined;
    this.#drained?.();
    this.#scheduleFlush();
  }

  #listen(task: Task, signal: AbortSignal): void {
    let entry = this.#signals.get(signal);
    if (entry === undefined) {
      const tasks = new Set<Task>();
      const listener = () => {
        for (const each of tasks) each.fail(new AbortError(signal.reason));
      };
      entry = { tasks, listener };
      signal.addEventListener("abort", listener);
      this.#signals.set(signal, entry);
    }
    entry.tasks.add(task);
    task.signal = signal;
  }

  /** The requests of one turn of the event loop leave in one write. */
  #scheduleFlush(): void {
    if (this.#flushScheduled) return;
    setImmediate(this.#flush);
    this.#flushScheduled = true; // Last, in case the caller's stack overflows.
  }

  readonly #flush = (): void => {
    this.#flushScheduled = false;
    const now = performance.now();
    if (!this.#tasks.isEmpty) {
      // If that time has passed, the event loop was blocked, and the check must see it.
      if (this.#newDueAt < this.#timerAt) this.#setTimer(this.#newDueAt, now);
      this.#timer?.ref();
    }
    this.#newDueAt = Infinity;
    const connection = this.#connection ?? this.#connect(now);
    if (connection === undefined) return;
    if (connection.writable) this.#send(connection, now);
    const dueAt = Math.min(
      this.#watches(connection, now) ? connection.dueAt : Infinity,
      connection.writable ? this.#cleanups.dueAt : Infinity,
      this.#holds(now) ? now + TICK_MS : Infinity, // For the heartbeat.
    );
    if (dueAt < Infinity) this.#wakeBy(dueAt);
  };

  #send(connection: Connection, now: number): void {
    const tasks = this.#unsent;
    let sent = 0;
    try {
      this.#cleanups.send(connection, now);
      for (; sent < tasks.length && connection.writable; sent++) {
        const task = tasks[sent] as Task;
        if (task.done) continue;
        if (task.deadline > now) task.send(connection, now);
        else this.#expire(task, now - Math.max(task.startedAt, this.#checkedAt), this.#offline());
      }
      this.#unsent = sent === tasks.length ? [] : tasks.slice(sent);
      if (!connection.askedLeader && this.#holds(now)) connection.start(PROBE).u64(this.session.known().pointer).endFrame();
      connection.flush(now);
    } catch (cause) {
      // There is no memory for a buffer. Thrown from here, that would end the process. The half-written frame must not be sent.
      const error = new UnavailableError(`this process cannot encode a request: ${cause}`, { cause });
      tasks[sent]?.fail(error);
      this.#unsent = tasks.slice(sent);
      connection.end({ error });
    }
    if (this.#unsent.length > 0 && connection.writable) this.#scheduleFlush();
  }

  #holds(now: number): boolean {
    return this.#held > 0 && now < this.#heldUntil;
  }

  /** Whether there is a reason to be connected without a caller. */
  #staysConnected(now: number): boolean {
    return this.#holds(now) || this.#cleanups.needConnection(now);
  }

  /** A silent connection that would not be replaced is kept, as its replies may still come. */
  #watches(connection: Connection, now: number): boolean {
    return !this.#tasks.isEmpty || connection.stuck || this.#staysConnected(now);
  }

  #connect(now: number): Connection | undefined {
    if (this.closed) return undefined;
    // A server that has answered before is probably restarting.
    const patient = this.session.server !== undefined || this.settings.timeoutMs !== undefined;
    const verdict = this.#route.verdict(!patient && now - this.#createdAt >= MISSING_SERVER_MS, this.session.tables);
    if (verdict !== undefined) for (const task of this.#unsent.splice(0)) task.fail(verdict);
    const awaited = this.#unsent.some((task) => !task.done);
    if (!awaited && !this.#staysConnected(now)) return undefined;
    const next = !awaited && now < this.#lostAt + EXIT_MS ? this.#lostAt + EXIT_MS : this.#route.next(now, awaited);
    if (typeof next === "number") {
      this.#wakeBy(next);
      return undefined;
    }
    if (this.session.hasToken && this.context === undefined && !this.settings.trustNetwork && !isLocal(next.place)) {
      this.lost({ error: new UntrustedError(PLAIN_TOKEN), kind: "refused" });
      return undefined;
    }
    try {
      this.#connection = new Connection(this, next, this.context);
    } catch (cause) {
      // Thrown from here, it would end the process.
      this.lost({ error: new InvalidArgumentError("Node refuses the address or the TLS context: check them", { cause }), kind: "refused" });
    }
    return this.#connection;
  }

  #wakeBy(at: number): void {
    if (at >= this.#timerAt) return;
    const now = performance.now();
    const dueAt = Math.min(Math.max(at, now), now + TICK_MS);
    if (dueAt < this.#timerAt) this.#setTimer(dueAt, now);
  }

  #setTimer(dueAt: number, now: number): void {
    // The check follows the loop's next poll, and judges the time before it: replies that have arrived must not count as missing.
    const timer = setTimeout(() => setImmediate(this.#check, dueAt, performance.now()), Math.max(1, Math.ceil(dueAt - now)));
    if (this.#tasks.isEmpty) timer.unref();
    clearTimeout(this.#timer);
    this.#timer = timer;
    this.#timerAt = dueAt;
  }

  readonly #check = (dueAt: number, polledAt: number): void => {
    clearTimeout(this.#timer);
    this.#timer = undefined;
    this.#timerAt = Infinity;
    const now = performance.now();
    this.#checkedAt = now;
    this.#newDueAt = Infinity;
    const delayMs = now - dueAt < BLOCKED_MS_MIN ? 0 : now - dueAt;
    let offline: SeriatimError | undefined;
    let next = Infinity;
    for (const task of this.#tasks.toArray()) {
      const blockedMs = Math.min(delayMs, now - task.startedAt);
      if (task.done) this.finished(task);
      else if (task.deadline <= polledAt) {
        offline ??= this.#offline();
        this.#expire(task, blockedMs, offline);
      } else {
        task.blockedMs += blockedMs;
        if (task.resumeAt <= now) {
          task.resumeAt = Infinity;
          this.#unsent.push(task);
        }
        next = Math.min(next, task.deadline, task.resumeAt);
      }
    }
    this.#unsent = this.#unsent.filter((task) => !task.done);
    const connection = this.#connection;
    connection?.excuse(delayMs, now);
    if (connection !== undefined && this.#watches(connection, now)) connection.watch(polledAt);
    if (this.#holds(now)) this.#connection?.heartbeat(now, this.settings.silenceTimeoutMs);
    if (!this.#tasks.isEmpty) this.#wakeBy(Math.min(next, now + TICK_MS));
    this.#flush();
  };

  /** What the candidates said, unless one of them serves the client. */
  #offline(): SeriatimError | undefined {
    if (this.#connection?.served) return undefined;
    return (this.session.server === undefined ? this.#route.refusal() : undefined) ?? this.#route.unavailable();
  }

  /** Blames the event loop if it was blocked for most of the call's time, unless the client was refused. */
  #expire(task: Task, latelyBlockedMs: number, offline: SeriatimError | undefined): void {
    const blockedMs = task.blockedMs + latelyBlockedMs;
    if (2 * blockedMs < task.deadline - task.startedAt || offline?.retryable === false) task.expire(offline);
    else {
      const blocked = `this process's event loop was blocked for about ${Math.ceil(blockedMs)} ms, and the deadline passed`;
      const besides = offline === undefined || this.#connection?.server !== undefined ? "" : `. Meanwhile: ${offline.message}`;
      task.expire(new UnavailableError(`${blocked}: move long computations to a worker, or raise timeoutMs${besides}`));
    }
  }

  async #close(lingers: boolean): Promise<void> {
    const error = closedError();
    for (const task of this.#tasks.toArray()) task.fail(error);
    this.#unsent = [];
    this.#route.close();
    // A table server ends the transactions of a closed connection at once.
    const server = this.#connection?.server;
    if (server !== undefined && (!server.tables || lingers || this.#connection?.awaitsSpare) && !this.#isDrained()) {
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
