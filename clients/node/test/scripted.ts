// A server that answers hellos, pings and registrations, and leaves every other request to the test.

import assert from "node:assert/strict";
import { EventEmitter, on, once } from "node:events";
import { type AddressInfo, createServer, type Socket } from "node:net";
import {
  type BeginOptions,
  type Client,
  type ConnectOptions,
  connect,
  type Database,
  openTables,
  type TableConnectOptions,
  type Transaction,
} from "../src/index.js";
import { ERROR, Op, REPLY, Writer } from "../src/wire.js";

type Body = (out: Writer) => unknown;

export class Received {
  constructor(
    readonly socket: Socket,
    readonly op: number,
    readonly flags: number,
    readonly id: number,
    readonly body: Buffer,
  ) {}

  reply(body: Body, op = this.op + REPLY, flags = 0): void {
    const out = new Writer(256).startFrame(op, this.id, flags);
    body(out);
    out.endFrame();
    this.socket.write(out.take());
  }

  refuse(code: number): void {
    this.reply((out) => out.u8(code).u8(0).u8(0).varint(0).varint(0).text("refused"), ERROR);
  }

  /** Answers a begin, with a full snapshot in which nothing is excluded. */
  begun(first: bigint, count = 1): void {
    this.reply((out) => out.u8(0).u64(first).varint(count).u8(2).u64(7n).varint(0).u8(0).varint(0).varint(200).u8(0));
  }
}

function welcome(out: Writer, snapshotAgeMs: number, features: bigint): void {
  const limits = new Uint32Array([16 << 20, 1 << 20, 4, snapshotAgeMs, 5000]); // 4 in a begin.
  out.u8(1).u8(0).bytes(new Uint8Array(16)).u64(7n).u64(0n).bytes(new Uint8Array(limits.buffer)).u64(features);
}

export class Scripted {
  readonly #events = new EventEmitter();
  readonly #requests = on(this.#events, "request");
  readonly #sockets: Socket[] = [];
  readonly #server = createServer({ noDelay: true }, (socket) => this.#serve(socket));
  #client: Client | undefined;
  #db: Database | undefined;
  #features = 0b1101_1011_1111n;
  #pointer = 1000n;
  #snapshotAgeMs = 0;
  /** The ops received, other than those that it answers itself. */
  readonly ops: number[] = [];
  /** The body of the latest hello. */
  hello: Buffer | undefined;

  /** With several `members`, the client takes it for a cluster. */
  static async start(options: ConnectOptions = {}, members = 1, snapshotAgeMs = 60_000): Promise<Scripted> {
    const scripted = new Scripted();
    scripted.#snapshotAgeMs = snapshotAgeMs;
    await once(scripted.#server.listen(0, "127.0.0.1"), "listening");
    // With the default limits, a stall of the machine could add a connection and a request.
    scripted.#client = await connect(Array(members).fill(scripted.address), { timeoutMs: 30_000, replyTimeoutMs: 30_000, ...options });
    return scripted;
  }

  static async startTables(options: TableConnectOptions = {}): Promise<Scripted> {
    const scripted = new Scripted();
    scripted.#features = 64n;
    await once(scripted.#server.listen(0, "127.0.0.1"), "listening");
    scripted.#db = await openTables(scripted.address, { timeoutMs: 30_000, replyTimeoutMs: 30_000, ...options });
    return scripted;
  }

  get db(): Database {
    assert.ok(this.#db);
    return this.#db;
  }

  get address(): string {
    return `127.0.0.1:${(this.#server.address() as AddressInfo).port}`;
  }

  /** How many it has accepted. */
  get connections(): number {
    return this.#sockets.length;
  }

  get client(): Client {
    assert.ok(this.#client);
    return this.#client;
  }

  async next(op: number): Promise<Received> {
    const request: Received = (await this.#requests.next()).value?.[0];
    assert.equal(request.op, op);
    return request;
  }

  async begin(options?: BeginOptions): Promise<Transaction> {
    const tx = this.client.begin(options);
    (await this.next(Op.begin)).begun(++this.#pointer);
    return tx;
  }

  /** Closes every connection, also the later ones. */
  goDown(): void {
    for (const socket of this.#sockets) socket.destroy();
    this.#server.on("connection", (socket) => socket.destroy());
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.goDown();
    await (this.#client ?? this.#db)?.close();
    await once(this.#server.close(), "close");
  }

  #serve(socket: Socket): void {
    this.#sockets.push(socket);
    let data = Buffer.alloc(0);
    socket.on("error", () => {});
    socket.on("data", (chunk: Buffer) => {
      data = Buffer.concat([data, chunk]);
      while (data.length >= 16 && data.length >= 16 + data.readUInt32LE()) {
        const end = 16 + data.readUInt32LE();
        const request = new Received(socket, data.readUInt8(4), data.readUInt8(5), data.readUInt32LE(8), data.subarray(16, end));
        data = data.subarray(end);
        if (request.op === Op.hello) {
          this.hello = request.body;
          request.reply((out) => welcome(out, this.#snapshotAgeMs, this.#features));
        } else if (request.op === Op.ping) request.reply(() => {});
        else if (request.op === Op.registerStore) request.reply((out) => out.u8(0).u8(1));
        else {
          this.ops.push(request.op);
          this.#events.emit("request", request);
        }
      }
    });
  }
}
