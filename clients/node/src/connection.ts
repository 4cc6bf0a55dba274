// One socket: its hello, the requests in flight, and the detection of a server that has stopped responding.

import * as net from "node:net";
import { performance } from "node:perf_hooks";
import * as tls from "node:tls";
import type { Place } from "./address.js";
import { ProtocolError, SeriatimError, UnavailableError, UntrustedError } from "./errors.js";
import { type Refusal, readRefusal, readWelcome, type Welcome } from "./replies.js";
import type { Session } from "./session.js";
import { ERROR, Frames, malformed, Op, REPLY, type Reader, Writer } from "./wire.js";

const HELLO_ID = 1;
const BACKLOG_BYTES_MAX = 256 << 10;
const MISSING = ["ECONNREFUSED", "ENOENT", "EADDRNOTAVAIL", "ENETUNREACH", "EAFNOSUPPORT"];

/** All connections share it: `Frames` has copied its content when a read returns. */
const received = Buffer.allocUnsafeSlow(64 << 10);

export type KeepSpare = (pointer: bigint, connection: Connection) => void;

/** A request in flight. At most one of the methods is called, except that `failed` follows a `replied` that throws. */
export interface Request {
  readonly op: number;
  /** Set if it asks a table server for a spare. It gets the spare before `replied` is called. */
  readonly keepSpare?: KeepSpare | undefined;
  replied(reader: Reader): void;
  refused(refusal: Refusal): void;
  /** The reply is malformed, breaks an invariant, or is a final error. */
  failed(error: SeriatimError): void;
  /** The connection ended first. The request may have been executed. */
  lost(why: SeriatimError): void;
}

/** Why a connection ended. */
export interface Loss {
  readonly error: SeriatimError;
  /**
   * - refused: another attempt would fail in the same way.
   * - missing: nothing listens at the address.
   * - silent: its time ran out.
   * - cut: it was closed or broke, and the server gave no reason.
   */
  readonly kind?: "refused" | "missing" | "silent" | "cut" | undefined;
  readonly leader?: string | undefined;
}

export interface Target {
  /** An IP address or a path. */
  readonly place: Place;
  /** The host name for TLS, or an empty string. */
  readonly servername: string;
}

export interface ConnectionOwner {
  readonly session: Session;
  readonly replyMs: number;
  /** The time until a ping, and then until its reply. Infinite for a sequencer if there is no other to move to. */
  readonly silenceMs: number;
  /** The limit for connect, TLS and hello together. */
  readonly turnMs: number;
  /** The connection takes requests: the server has answered the hello, or has read the backlog. */
  writable(): void;
  /** Some replies were delivered. */
  delivered(): void;
  lost(loss: Loss): void;
}

export class Connection {
  readonly out = new Writer();
  /** Set once the server has answered the hello. Nothing else is sent before, so a refused hello leaves no commit in doubt. */
  server: Welcome | undefined;
  /** Whether the server has answered a request, other than a ping, with anything but an error. */
  served = false;
  /** Whether it has carried a request that only a leader answers. */
  askedLeader = false;
  /** The latest request in `out` that others may join. */
  shared: Request | undefined;
  readonly #owner: ConnectionOwner;
  readonly #socket: net.Socket;
  readonly #frames = new Frames((op, id, body, hasSpare) => this.#deliver(op, id, body, hasSpare));
  readonly #requests = new Map<number, { readonly request: Request; readonly sentAt: number }>();
  #nextId = HELLO_ID + 1;
  #open = false;
  #ended = false;
  /** The start of the turn; then since when the server has owed a reply and sent nothing. It outlasts a caller that gives up. */
  #silentSince = performance.now();
  #pingedAt: number | undefined;
  /** The first `heartbeat` since the server last sent something. This saves each reply a reading of the clock. */
  #quietSince: number | undefined;
  /** No request in flight is older. Other replies, and those to pings, must not excuse one that stays unanswered. */
  #oldestAt = Infinity;
  /** When the first request in `out` was encoded. The others share that reading of the clock. */
  #writeStartedAt: number | undefined;

  constructor(owner: ConnectionOwner, { place, servername }: Target, context: tls.SecureContext | undefined) {
    this.#owner = owner;
    const options = { ...place, onread: { buffer: received, callback: (count: number) => this.#read(count) } };
    if (context === undefined || "path" in place) {
      this.#socket = net.connect(options).once("connect", () => this.#greet());
    } else {
      this.#socket = tls.connect({ ...options, servername, secureContext: context, rejectUnauthorized: true });
      this.#socket.once("secureConnect", () => this.#greet());
    }
    // The dispatcher's timer keeps the process alive, and only while a call is pending.
    this.#socket.unref();
    this.#socket.on("drain", () => owner.writable());
    this.#socket.on("error", (error) => this.end(this.#explain(error)));
    const closed = () => {
      const advice = this.server ? "" : " (check that both sides use TLS, or neither)";
      this.end({ error: new UnavailableError(`the server closed the connection${advice}`), kind: "cut" });
    };
    this.#socket.on("end", closed).on("close", closed);
  }

  /** False while the server does not read. Calls then wait unencoded, and leave nothing behind at their deadline. */
  get writable(): boolean {
    return this.server !== undefined && this.#socket.writableLength + this.out.size < BACKLOG_BYTES_MAX;
  }

  /** Whether it is connecting or writing, which keeps the process alive although the socket is unreferenced. */
  get stuck(): boolean {
    return this.server === undefined || this.#socket.writableLength > 0;
  }

  /** Whether the system is still connecting, which only the end of the socket can cancel. */
  get connecting(): boolean {
    return this.#socket.connecting;
  }

  get inFlight(): number {
    return this.#requests.size;
  }

  /** Whether a request in flight has asked for a spare. */
  get awaitsSpare(): boolean {
    return this.#requests.values().some(({ request }) => request.keepSpare !== undefined);
  }

  /** When `watch` has something to do, if the server stays silent. */
  get dueAt(): number {
    const { replyMs, silenceMs } = this.#owner;
    if (this.server === undefined) return this.#silentSince + Math.min(replyMs, this.#owner.turnMs);
    return Math.min(this.#overdueAt, (this.#pingedAt ?? this.#silentSince) + silenceMs);
  }

  /** A table server may take any time for a reply, as long as it answers pings. */
  get #overdueAt(): number {
    return this.server?.tables ? Infinity : Math.min(this.#silentSince, this.#oldestAt) + this.#owner.replyMs;
  }

  /** Starts the frame of a request. The caller writes the body to the result, and ends the frame. */
  start(request: Request, flags = 0): Writer {
    const id = this.#nextId++;
    this.#writeStartedAt ??= performance.now();
    const sentAt = this.#writeStartedAt;
    if (this.#requests.size === 0) this.#oldestAt = sentAt;
    this.askedLeader ||= request.op !== Op.ping && request.op !== Op.state;
    this.#requests.set(id, { request, sentAt });
    return this.out.startFrame(request.op, id, flags);
  }

  flush(now: number): void {
    this.shared = undefined;
    this.#writeStartedAt = undefined;
    if (this.out.size === 0) return;
    if (now < this.#silentSince) this.#silentSince = now;
    this.#socket.write(this.out.take());
  }

  /** Takes time in which the event loop was blocked off the server's account. */
  excuse(ms: number, now: number): void {
    const later = (at: number): number => (at === Infinity ? at : Math.min(at + ms, now));
    this.#silentSince = later(this.#silentSince);
    this.#oldestAt = later(this.#oldestAt);
    this.#pingedAt &&= later(this.#pingedAt);
  }

  /** Pings a silent server, or gives up on it. */
  watch(now: number): void {
    const [oldest] = this.#requests.values();
    // A long reply that is still arriving holds up the others.
    this.#oldestAt = oldest === undefined ? Infinity : this.#frames.incomplete ? now : Math.max(this.#oldestAt, oldest.sentAt);
    if (now < this.dueAt) return;
    if (this.server === undefined || this.#pingedAt !== undefined || now >= this.#overdueAt) {
      this.end({ error: new UnavailableError("the server does not respond"), kind: "silent" });
      return;
    }
    this.#ping(now);
  }

  /**
   * Pings a silent server. It is called with each tick while transactions are open: a machine that fails closes no connection, and its
   * successor ends the transactions unless the client reconnects within the grace period. `watch` gives up if the ping gets no reply.
   */
  heartbeat(now: number, silenceMs: number): void {
    this.#quietSince ??= now;
    if (this.server !== undefined && this.#pingedAt === undefined && now >= this.#quietSince + silenceMs) this.#ping(now);
  }

  #ping(now: number): void {
    this.#pingedAt = performance.now();
    this.out.startFrame(Op.ping, this.#nextId++).endFrame();
    this.flush(now);
  }

  get ended(): boolean {
    return this.#ended;
  }

  end(loss: Loss): void {
    if (this.#ended) return;
    this.#ended = true;
    this.#socket.destroy();
    this.#owner.lost(loss);
    for (const { request } of this.#requests.values()) request.lost(loss.error);
    this.#requests.clear();
  }

  #greet(): void {
    this.#open = true;
    this.#socket.setNoDelay(true);
    this.#owner.session.writeHello(this.out.startFrame(Op.hello, HELLO_ID));
    this.out.endFrame();
    this.flush(this.#silentSince);
  }

  #read(count: number): boolean {
    try {
      this.#frames.feed(received, count);
    } catch (thrown) {
      const error = typed(thrown);
      this.end({ error, kind: this.server === undefined ? "refused" : undefined });
    }
    this.#pingedAt = undefined;
    this.#quietSince = undefined;
    if (this.server !== undefined) this.#silentSince = this.#requests.size > 0 ? performance.now() : Infinity;
    this.#owner.delivered();
    return true;
  }

  #deliver(op: number, id: number, body: Reader, hasSpare: boolean): void {
    if (this.#ended) return;
    const request = this.#requests.get(id)?.request;
    if (op === ERROR) {
      const refusal = readRefusal(body);
      const greeting = this.server === undefined;
      this.#requests.delete(id);
      request?.refused(refusal);
      if (refusal.closes || id === 0 || greeting)
        this.end({ error: refusal.error, kind: greeting && !refusal.transient ? "refused" : undefined, leader: refusal.leader });
    } else if (this.server === undefined) {
      if (op !== Op.hello + REPLY || id !== HELLO_ID || hasSpare) throw malformed("something else in place of the hello");
      const server = readWelcome(body);
      this.#owner.session.welcomed(server);
      this.server = server;
      this.#owner.writable();
    } else if (request !== undefined) {
      this.#requests.delete(id);
      try {
        if (op !== request.op + REPLY) throw malformed(`the op ${op} for a request with the op ${request.op}`);
        if (hasSpare) this.#handOverSpare(request, body.lastU64());
        request.replied(body);
        this.served ||= op !== Op.ping + REPLY;
      } catch (thrown) {
        request.failed(typed(thrown));
      }
    }
  }

  #handOverSpare(request: Request, pointer: bigint): void {
    if (request.keepSpare === undefined) throw malformed("a spare that was not asked for");
    if (pointer === 0n) throw malformed("a spare without a pointer");
    request.keepSpare(pointer, this);
  }

  #explain(cause: NodeJS.ErrnoException): Loss {
    if (this.#socket instanceof tls.TLSSocket && this.#socket.authorizationError) {
      const advice = "pass its CA file as tls, and connect to a name that the certificate has";
      return { error: new UntrustedError(`the certificate is refused: ${cause.message} (${advice})`, { cause }), kind: "refused" };
    }
    if (!this.#open && cause.code?.startsWith("ERR_SSL_")) {
      return { error: new UnavailableError(`${cause.code} (check that both sides use TLS, or neither)`, { cause }) };
    }
    if (!this.#open && MISSING.includes(cause.code ?? "")) {
      return { error: new UnavailableError(`nothing listens (${cause.code})`, { cause }), kind: "missing" };
    }
    return { error: new UnavailableError(cause.message || `${cause.code}`, { cause }), kind: "cut" };
  }
}

/** Nothing may escape from a socket's callback, where it would end the process. */
function typed(thrown: unknown): SeriatimError {
  return thrown instanceof SeriatimError ? thrown : new ProtocolError("cannot decode the server's reply", { cause: thrown });
}
