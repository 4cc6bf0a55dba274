// What a client knows over all of its connections, and the invariants that replies must keep.

import { randomBytes } from "node:crypto";
import { ServerError, WentBackError, WrongStoreError } from "./errors.js";
import type { Welcome } from "./replies.js";
import { readView, type View } from "./view.js";
import { malformed, REGISTERED, type Reader, type Writer } from "./wire.js";

const MAGIC_AND_VERSIONS = Buffer.from("SRTM\x01\x00\x01\x00", "latin1");
const LOST_STATE = "the server has lost acknowledged data, so stop and have an operator check its data directory";
/** At the end of a hello, this asks a table server to tell a follower the token of each commit. */
const WISH_TOKEN_NAMES = 2;
/** This wish asks a sequencer to keep the session through a restart or a failover. That needs `Connection.heartbeat`. */
const WISH_LASTING_SESSION = 4;
/** The time within which the client of a lasting session has to give up a silent server. */
const LASTING_SILENCE_MAX_MS = 6000;
const NO_SEQUENCER = "the server is a table server: call openTables(), or give connect() a sequencer's address, by default port 7600";
const NO_TABLES =
  "the server is a sequencer: call connect(), or give openTables() the address of `seriatim tables serve`, by default port 7650";

/** What was known when a request was sent. Its reply is read against this, not against anything newer. */
export interface Known {
  readonly base: View | undefined;
  readonly pointer: bigint;
  readonly csn: bigint;
  readonly mismatches: number;
}

export class Session {
  /** The reply to the latest hello. */
  server: Welcome | undefined;
  /** Whether the client needs a table server, and not a sequencer. It is set before the first call. */
  tables = false;
  /** The longest time for which the client stays with a silent server. It is set before the first call. */
  givesUpWithinMs = 0;
  /** Whether the program has registered a store by name. Its begins then promise that it registers every store. */
  registersStores = false;
  readonly #id: bigint;
  readonly #label: string;
  readonly #token: string;
  #sequencerId: Uint8Array | undefined;
  #base: View | undefined;
  #pointer = 0n;
  #csn = 0n;
  #mismatches = 0;

  constructor(label: string, token: string, sequencerId?: Uint8Array, id = randomBytes(8).readBigUInt64LE()) {
    this.#id = id;
    this.#label = label;
    this.#token = token;
    this.#sequencerId = sequencerId;
  }

  /** A new session with the same settings and the same database. */
  sibling(): Session {
    const { server, tables, givesUpWithinMs } = this;
    return Object.assign(new Session(this.#label, this.#token, this.#sequencerId), { server, tables, givesUpWithinMs });
  }

  get hasToken(): boolean {
    return this.#token !== "";
  }

  /** The same for all clients of one database. It is empty until a server has answered. */
  get databaseId(): string {
    return Buffer.from(this.#sequencerId ?? []).toString("hex");
  }

  /** The frame flag that every begin has. */
  get beginFlag(): number {
    return this.registersStores ? REGISTERED : 0;
  }

  writeHello(out: Writer): void {
    out.bytes(MAGIC_AND_VERSIONS).u64(this.#id);
    if (this.#sequencerId === undefined) out.u8(0);
    else out.u8(1).bytes(this.#sequencerId);
    out.text(this.#label).text(this.#token);
    if (this.tables) out.u8(WISH_TOKEN_NAMES);
    else if (this.givesUpWithinMs <= LASTING_SILENCE_MAX_MS) out.u8(WISH_LASTING_SESSION);
  }

  /** Pins the sequencer ID: another sequencer lacks this one's decisions. */
  welcomed(server: Welcome): void {
    if (server.tables !== this.tables) throw new WrongStoreError(10, this.tables ? NO_TABLES : NO_SEQUENCER);
    if (!server.tables && !server.isFullSequencer) {
      throw new ServerError(3, "BadVersion: the server is too old for this client: upgrade the server");
    }
    this.#sequencerId ??= server.sequencerId;
    if (Buffer.compare(this.#sequencerId, server.sequencerId) !== 0) {
      const other = this.tables ? "has another database" : "is another sequencer";
      throw new WrongStoreError(10, `the server ${other} than the one that this client knows: check the address`);
    }
    this.server = server;
  }

  known(withBase = true): Known {
    return { base: withBase ? this.#base : undefined, pointer: this.#pointer, csn: this.#csn, mismatches: this.#mismatches };
  }

  acknowledged(csn: bigint): void {
    if (csn > this.#csn) this.#csn = csn;
  }

  /** Reads the first of `count` pointers or timestamps. */
  readPointers(reader: Reader, count: number, known: Known): bigint {
    const first = reader.u64();
    const given = reader.varint();
    if (given !== count) throw malformed(`${given} pointers instead of ${count}`);
    this.received(first, count, known);
    return first;
  }

  received(first: bigint, count: number, known: Known): void {
    if (first <= known.pointer) throw new WentBackError(`received the pointer ${first} after ${known.pointer}: ${LOST_STATE}`);
    const last = count === 1 ? first : first + BigInt(count - 1);
    if (last > this.#pointer) this.#pointer = last;
  }

  /** Reads a snapshot. Returns nothing if it must not be used; the request is then repeated without a base. */
  readView(reader: Reader, known: Known): View | undefined {
    // Most deltas carry no digest, so one from a base that has since been discarded could not be trusted.
    if (known.base !== undefined && known.mismatches !== this.#mismatches) return undefined;
    const newest = this.#base;
    const view = readView(reader, known.base, newest);
    if (view === undefined) {
      this.#base = undefined;
      this.#mismatches++;
      return undefined;
    }
    if (view.csn < known.csn) throw new WentBackError(`received a snapshot of commit ${view.csn} after commit ${known.csn}: ${LOST_STATE}`);
    this.acknowledged(view.csn);
    if (view.number !== 0n && (newest === undefined || newest.boot !== view.boot || newest.number < view.number)) this.#base = view;
    return view;
  }
}
