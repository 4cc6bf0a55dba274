// Commits and records, and their resolution after a lost reply.

import * as check from "./arguments.js";
import { Call } from "./call.js";
import type { ChangeSet } from "./changes.js";
import type { Connection, Request } from "./connection.js";
import type { Dispatcher } from "./dispatcher.js";
import { CommitRefusedError, inDoubt, NotInProgressError, OverloadedError, type SeriatimError } from "./errors.js";
import { type Refusal, readFailure, readStatus } from "./replies.js";
import type { Spare } from "./spare.js";
import type { Status } from "./types.js";
import { Op, type Reader, Writer } from "./wire.js";

const PARTS_MAX = 64;
const PARTS_BYTES_USUAL = 1024;
/** A commit item without its change IDs has at most this size. */
const ITEM_BYTES_MAX = 32;

/** Encodes what follows the commit item in a Record. It is a copy, so a resent request is identical. */
export function encodeParts(writes: unknown): Uint8Array {
  if (typeof writes !== "object" || writes === null || Array.isArray(writes) || ArrayBuffer.isView(writes)) {
    throw check.wrongType("writes", "an object or a Map from store names to bytes", writes);
  }
  const parts: [unknown, unknown][] = writes instanceof Map ? [...writes] : Object.entries(writes);
  if (parts.length === 0 || parts.length > PARTS_MAX) {
    throw new CommitRefusedError(`a batch must write to 1 to ${PARTS_MAX} stores, not ${parts.length}`);
  }
  const out = new Writer(PARTS_BYTES_USUAL).u8(0).u8(parts.length); // 0: the transaction may have read data.
  for (const [store, part] of parts) {
    const bytes = check.bytes("the writes for a store", part);
    out.text(check.storeName(store)).blob(bytes);
  }
  return out.take();
}

export interface Proposal {
  readonly pointer: bigint;
  readonly checkpoints: number;
  readonly changes: ChangeSet;
  /** The result of `encodeParts`, for a record. */
  readonly parts: Uint8Array | undefined;
  readonly spare: Spare | undefined;
}

/**
 * Resolves to the commit number, or to nothing for a batch that is not applied yet.
 *
 * While any of its requests may have taken effect, every failure passes through `fail` and gets the outcome "unknown". Only the
 * server's word on the transaction, through `#reject`, says otherwise.
 */
export class CommitCall extends Call<bigint | undefined> implements Request {
  op: number;
  readonly #proposal: Proposal;
  #inFlight = false;
  /** An earlier request has had no answer. */
  #inDoubt = false;
  #garbled = false;
  /** The error to report if a settle shows that the first request had no effect. */
  #firstError: SeriatimError | undefined;

  constructor(dispatcher: Dispatcher, proposal: Proposal) {
    super(dispatcher);
    this.#proposal = proposal;
    this.op = proposal.parts === undefined ? Op.commit : Op.record;
  }

  send(connection: Connection, now: number): void {
    const { pointer, checkpoints, changes, parts, spare } = this.#proposal;
    if (this.op === Op.settle) {
      connection.start(this).u64(pointer).endFrame();
      return;
    }
    const size = ITEM_BYTES_MAX + 8 * changes.size + (parts?.length ?? 0);
    const limit = connection.server?.bodyBytesMax ?? 0;
    if (size > limit) {
      // The server would close the connection, which other callers share.
      this.fail(new CommitRefusedError(`the commit has about ${size} bytes, and the server's limit is ${limit}: split the transaction`));
      return;
    }
    this.#inFlight = true;
    const out = connection.start(this);
    changes.writeItem(out, pointer, checkpoints);
    if (parts !== undefined) out.bytes(parts);
    out.endFrame();
    spare?.send(connection, now);
  }

  replied(reader: Reader): void {
    if (this.op === Op.settle) {
      const status = readStatus(reader);
      reader.end();
      this.#conclude(status);
      return;
    }
    const tag = reader.u8();
    if (tag === 0 && this.op === Op.commit) {
      const csn = reader.difference(0n);
      reader.end();
      this.#committed(csn);
    } else if (tag === 0) {
      reader.u64(); // The version, which is the first write pointer.
      reader.varint(); // The lease.
      reader.end();
      this.succeed(undefined);
    } else {
      const { pointer, changes } = this.#proposal;
      const error = readFailure(reader, tag, pointer, (id) => changes.keyOf(id));
      if (this.op === Op.record) reader.u8();
      reader.end();
      this.#inFlight = false;
      if (error instanceof OverloadedError) this.retry(error);
      else if (error instanceof NotInProgressError) this.#notInProgress(error);
      else this.#reject(error);
    }
  }

  override refused(refusal: Refusal): void {
    if (!this.#inDoubt && !refusal.transient) this.#firstError = refusal.error;
    this.#inFlight = false;
    this.#inDoubt ||= refusal.mayHaveRun;
    // A final error says nothing about an earlier request.
    if (this.#inDoubt && !refusal.transient && this.op !== Op.settle) this.#settle();
    else super.refused(refusal);
  }

  /** An unreadable reply is as good as lost. A server that sends a second one cannot be asked. */
  override failed(error: SeriatimError): void {
    if (this.#garbled) this.fail(error);
    else this.lost(error);
    this.#garbled = true;
  }

  override lost(why: SeriatimError): void {
    this.#inDoubt = true;
    super.lost(why);
  }

  override fail(error: SeriatimError): void {
    super.fail(this.#inFlight || this.#inDoubt ? inDoubt(error, this.#proposal.pointer) : error);
  }

  #notInProgress(error: NotInProgressError): void {
    const { status } = error;
    if (status.state === "open" || status.state === "deciding") this.#settle();
    // An identical Record would have got the first reply again, so the batch has other writes.
    else if (status.state === "recorded") this.#reject(error);
    // The server keeps no writes of a committed batch. They are these only if these were sent before.
    else if (this.#inDoubt || (status.state === "committed" && this.op === Op.commit)) this.#conclude(status);
    else this.#reject(error);
  }

  #settle(): void {
    this.#inDoubt = true;
    this.op = Op.settle;
    this.dispatcher.enqueue(this);
  }

  #conclude(status: Status): void {
    const error = new NotInProgressError(status);
    if (status.state === "committed") this.#committed(status.csn);
    else if (status.state === "recorded" && this.#proposal.parts !== undefined) this.succeed(undefined);
    else if (status.outcome === "unknown") this.fail(error);
    else this.#reject(status.outcome === "not-committed" ? (this.#firstError ?? error) : error);
  }

  #committed(csn: bigint): void {
    this.dispatcher.session.acknowledged(csn);
    this.#proposal.spare?.committed();
    this.succeed(csn);
  }

  #reject(error: SeriatimError): void {
    super.fail(error);
  }
}
