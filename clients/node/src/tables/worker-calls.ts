// The requests of a worker, which belong to no transaction. formats/wire/JOBS.md specifies them.

import { randomBytes } from "node:crypto";
import { performance } from "node:perf_hooks";
import type { Connection } from "../connection.js";
import type { Dispatcher } from "../dispatcher.js";
import type { SeriatimError } from "../errors.js";
import type { Refusal } from "../replies.js";
import { nothing } from "../requests.js";
import { malformed, Op, type Reader, type Writer } from "../wire.js";
import { TableCall } from "./calls.js";
import { TakenJob } from "./records.js";

export const WorkerAction = { take: 0, renew: 1, fail: 2, release: 3, complete: 4, leave: 5 } as const;
export const FailResult = { endedBefore: 0, runsAgain: 1, givenUp: 2 } as const;

/** The server keeps jobs that may kill their worker apart, by giving each process only one of them at a time. */
const PROCESS = randomNumber();

export function randomNumber(): bigint {
  return randomBytes(8).readBigUInt64LE();
}

export interface Policy {
  readonly leaseMs: number;
  /** 0 for no limit. */
  readonly attempts: number;
  /** 0 for the server's default. */
  readonly retryPauseMs: number;
}

export function writePolicy(out: Writer, { leaseMs, attempts, retryPauseMs }: Policy): Writer {
  return out.varint(leaseMs).varint(attempts).varint(retryPauseMs);
}

export class WorkerCall<T> extends TableCall<T> {
  /** @param write Writes the further fields of the action. */
  constructor(dispatcher: Dispatcher, action: number, queue: string, write: (out: Writer) => unknown, read: (reader: Reader) => T) {
    super(dispatcher, Op.worker, (out) => write(out.u8(action).text(queue)), read);
  }
}

/** A job that a Take has leased. */
export interface Lease {
  readonly receipt: Buffer;
  readonly job: TakenJob;
}

/** What the concurrent Takes of a worker share. */
export interface Taker {
  readonly queue: string;
  readonly policy: Policy;
  readonly number: bigint;
  /** Gets a job that has arrived after its Take had ended. */
  release(lease: Lease): void;
}

/** A Take, whose result is nothing if no job is due before the end of its wait. */
export class TakeCall extends WorkerCall<Lease | undefined> {
  /** Set while the server owes a reply. */
  connection: Connection | undefined;
  isWithdrawn = false;

  constructor(
    dispatcher: Dispatcher,
    readonly taker: Taker,
    waitEnd: number,
  ) {
    const write = (out: Writer): void => {
      writePolicy(out.u64(taker.number).u64(PROCESS), taker.policy).varint(Math.max(0, Math.ceil(waitEnd - performance.now())));
    };
    const read = (reader: Reader): Lease | undefined => {
      const lease = readLease(reader);
      if (lease !== undefined && this.done) taker.release(lease);
      return lease;
    };
    super(dispatcher, WorkerAction.take, taker.queue, write, read);
  }

  /** Sends no further copy. The reply to a copy in flight may have a job, so the call waits for that reply, at most for `timeoutMs`. */
  withdraw(timeoutMs: number): void {
    this.isWithdrawn = true;
    this.deadline = Math.min(this.deadline, performance.now() + timeoutMs);
    this.#endIfWithdrawn();
  }

  override send(connection: Connection): void {
    this.connection = connection;
    super.send(connection);
  }

  override replied(reader: Reader): void {
    this.connection = undefined;
    super.replied(reader);
    this.#endIfWithdrawn();
  }

  override refused(refusal: Refusal): void {
    this.connection = undefined;
    super.refused(refusal);
    this.#endIfWithdrawn();
  }

  override lost(why: SeriatimError): void {
    this.connection = undefined;
    super.lost(why);
    this.#endIfWithdrawn();
  }

  #endIfWithdrawn(): void {
    if (this.isWithdrawn && this.connection === undefined) this.succeed(undefined);
  }
}

function readLease(reader: Reader): Lease | undefined {
  if (!reader.flag()) return undefined;
  return { receipt: reader.blob(), job: new TakenJob(reader.text(), reader.varint(), reader.blob()) };
}

/** Makes the server answer the waiting Takes of a worker. A Leave that fails only leaves those Takes to their deadlines. */
export function leaveCall(dispatcher: Dispatcher, { queue, number }: Taker): WorkerCall<void> {
  const call = new WorkerCall(dispatcher, WorkerAction.leave, queue, (out) => out.u64(number), nothing);
  call.promise.catch(nothing);
  return call;
}

export function readFailResult(reader: Reader): number {
  const result = reader.u8();
  if (result > FailResult.givenUp) throw malformed(`the unknown result of a Fail ${result}`);
  if (result === FailResult.runsAgain) reader.anyVarint(); // The pause.
  return result;
}
