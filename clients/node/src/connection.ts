// One socket: its hello, the requests in flight, and the detection of a server that has stopped responding.

import * as net from "node:net";
import { performance } from "node:perf_hooks";
import * as tls from "node:tls";
import { ProtocolError, SeriatimError, UnavailableError, UntrustedError } from "./errors.js";
import { type Refusal, readRefusal, readWelcome, type Welcome } from "./replies.js";
import { parseAddress } from "./route.js";
import type { Session } from "./session.js";
import { ERROR, Frames, malformed, Op, REPLY, type Reader, Writer } from "./wire.js";

const HELLO_ID = 1;
const BACKLOG_BYTES_MAX = 256 << 10;
const MISSING = ["ECONNREFUSED", "ENOENT", "EADDRNOTAVAIL", "ENETUNREACH", "ENOTFOUND"];

/** All connections share it: `Frames` has copied its content when a read returns. */
const received = Buffer.allocUnsafeSlow(64 << 10);

/** A request in flight. At most one of the methods is called, except that `failed` follows a `replied` that throws. */
export interface Request {
  readonly op: number;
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
  /** Another attempt to connect would fail in the same way. */
  readonly final?: boolean;
  /** Nothing listens at the address. */
  readonly missing?: boolean;
  readonly leader?: string | undefined;
}

export interface ConnectionOwner {
  readonly session: Session;
  /** The connection takes requests: the server has answered the hello, or has read the backlog. */
  writable(): void;
  /** Some replies were delivered. */
  delivered(): void;
  lost(loss: Loss): void;
}

export interface Patience {
  readonly replyMs: number;
  /** Infinite if there is no other server to move to. */
  readonly silenceMs: number;
}

export class Connection {
  readonly out = new Writer();
  /** Set once the server has answered the hello. Nothing else is sent before, so a refused hello leaves no commit in doubt. */
  server: Welcome | undefined;
  /** Whether the server has answered a request with anything but an error. */
  served = false;
  /** The latest request in `out` that others may join. */
  shared: Request | undefined;
  readonly #owner: ConnectionOwner;
  readonly #address: string;
  readonly #patience: Patience;
  readonly #socket: net.Socket;
  readonly #frames = new Frames((op, id, body) => this.#deliver(op, id, body));
  readonly #requests = new Map<number, { readonly request: Request; readonly sentAt: number }>();
  #nextId = HELLO_ID + 1;
  #open = false;
  #ended = false;
  /** Since when the server has owed a reply and sent nothing. It outlasts a caller that gives up. */
  #silentSince = performance.now();
  #pingedAt: number | undefined;
  /** No request in flight is older. Other replies, and those to pings, must not excuse one that stays unanswered. */
  #oldestAt = Infinity;

  constructor(owner: ConnectionOwner, address: string, context: tls.SecureContext | undefined, patience: Patience) {
    this.#owner = owner;
    this.#address = address;
    this.#patience = patience;
    const place = parseAddress(address);
    const options = { ...place, autoSelectFamily: true, onread: { buffer: received, callback: (count: number) => this.#read(count) } };
    if (context === undefined || "path" in place) {
      this.#socket = net.connect(options).once("connect", () => this.#greet());
    } else {
      const name = net.isIP(place.host) === 0 ? { servername: place.host } : {};
      this.#socket = tls.connect({ ...options, ...name, secureContext: context, rejectUnauthorized: true });
      this.#socket.once("secureConnect", () => this.#greet());
    }
    // The dispatcher's timer keeps the process alive, and only while a call is pending.
    this.#socket.unref();
    this.#socket.on("drain", () => owner.writable());
    this.#socket.on("error", (error) => this.end(this.#explain(error)));
    const closed = () => this.#fail(`the server closed the connection${this.server ? "" : " (check that both sides use TLS, or neither)"}`);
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

  get inFlight(): number {
    return this.#requests.size;
  }

  /** When `watch` has something to do, if the server stays silent. */
  get dueAt(): number {
    const { replyMs, silenceMs } = this.#patience;
    if (this.server === undefined) return this.#silentSince + Math.min(replyMs, this.#open ? 2 * silenceMs : silenceMs);
    return Math.min(Math.min(this.#silentSince, this.#oldestAt) + replyMs, (this.#pingedAt ?? this.#silentSince) + silenceMs);
  }

  /** Starts the frame of a request. The caller writes the body to the result, and ends the frame. */
  start(request: Request, flags = 0): Writer {
    const id = this.#nextId++;
    const sentAt = performance.now();
    if (this.#requests.size === 0) this.#oldestAt = sentAt;
    this.#requests.set(id, { request, sentAt });
    return this.out.startFrame(request.op, id, flags);
  }

  flush(now: number): void {
    this.shared = undefined;
    if (this.out.size === 0) return;
    if (now < this.#silentSince) this.#silentSince = now;
    this.#socket.write(this.out.take());
  }

  /** Pings a silent server, or gives up on it. */
  watch(now: number): void {
    const [oldest] = this.#requests.values();
    // A long reply that is still arriving holds up the others.
    this.#oldestAt = oldest === undefined ? Infinity : this.#frames.incomplete ? now : Math.max(this.#oldestAt, oldest.sentAt);
    if (now < this.dueAt) return;
    const overdue = now >= Math.min(this.#silentSince, this.#oldestAt) + this.#patience.replyMs;
    if (this.server === undefined || this.#pingedAt !== undefined || overdue) {
      this.#fail("the server does not respond");
      return;
    }
    this.#pingedAt = now;
    this.out.startFrame(Op.ping, this.#nextId++).endFrame();
    this.flush(now);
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
    this.#silentSince = performance.now();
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
      this.end({ error, final: this.server === undefined });
    }
    this.#pingedAt = undefined;
    this.#silentSince = this.#requests.size > 0 || this.server === undefined ? performance.now() : Infinity;
    this.#owner.delivered();
    return true;
  }

  #deliver(op: number, id: number, body: Reader): void {
    if (this.#ended) return;
    const request = this.#requests.get(id)?.request;
    if (op === ERROR) {
      const refusal = readRefusal(body);
      const greeting = this.server === undefined;
      this.#requests.delete(id);
      request?.refused(refusal);
      if (refusal.closes || id === 0 || greeting)
        this.end({ error: refusal.error, final: greeting && !refusal.transient, leader: refusal.leader });
    } else if (this.server === undefined) {
      if (op !== Op.hello + REPLY || id !== HELLO_ID) throw malformed("something else in place of the hello");
      const server = readWelcome(body);
      this.#owner.session.welcomed(server);
      this.server = server;
      this.#owner.writable();
    } else if (request !== undefined) {
      this.#requests.delete(id);
      try {
        if (op !== request.op + REPLY) throw malformed(`the op ${op} for a request with the op ${request.op}`);
        request.replied(body);
        this.served = true;
      } catch (thrown) {
        request.failed(typed(thrown));
      }
    }
  }

  #fail(reason: string): void {
    this.end({ error: this.#unavailable(reason) });
  }

  #unavailable(reason: string, options?: ErrorOptions): UnavailableError {
    return new UnavailableError(`${this.server ? "lost the connection to" : "cannot connect to"} ${this.#address}: ${reason}`, options);
  }

  #explain(cause: NodeJS.ErrnoException): Loss {
    if (this.#socket instanceof tls.TLSSocket && this.#socket.authorizationError) {
      const advice = "pass its CA file as tls, and connect to a name that the certificate has";
      return {
        error: new UntrustedError(`the certificate of ${this.#address} is refused: ${cause.message} (${advice})`, { cause }),
        final: true,
      };
    }
    if (!this.#open && cause.code?.startsWith("ERR_SSL_")) {
      return { error: this.#unavailable(`${cause.code} (check that both sides use TLS, or neither)`, { cause }) };
    }
    const missing = !this.#open && MISSING.includes(cause.code ?? "");
    const reason = missing
      ? `${cause.code} (check the address, or start a server with \`seriatim serve\`)`
      : cause.message || `${cause.code}`;
    return { error: this.#unavailable(reason, { cause }), missing };
  }
}

/** Nothing may escape from a socket's callback, where it would end the process. */
function typed(thrown: unknown): SeriatimError {
  return thrown instanceof SeriatimError ? thrown : new ProtocolError("cannot decode the server's reply", { cause: thrown });
}
