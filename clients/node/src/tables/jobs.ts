// The IDs of jobs, and the actions on jobs inside a transaction. formats/wire/JOBS.md specifies both.

import { randomInt } from "node:crypto";
import { Action, Op, type Reader, type Writer } from "../wire.js";
import { type Attempt, ITEMS_MAX } from "./attempt.js";
import { GivenUpJob, readAll } from "./records.js";
import type { FailedJob } from "./types.js";

const TIME_SHIFT = 22n;

/** The first number of the latest ID. It only grows, so that jobs of the same millisecond run in the order of their calls. */
let lastNumber = 0n;

export function newJobId(): string {
  const number = (BigInt(Date.now()) << TIME_SHIFT) + BigInt(randomInt(2 ** 21));
  lastNumber = number > lastNumber ? number : lastNumber + 1n;
  return `${lastNumber}-${randomInt(2 ** 32)}`;
}

export function failedTableOf(queue: string): string {
  return `${queue}.failed`;
}

/**
 * Sends a Finish, a Cancel or a Retry, after the first `written` writes. Returns whether the action has found its job.
 * @param job The receipt for a Finish, and otherwise the ID.
 */
export function changeJob(attempt: Attempt, written: number, action: number, queue: string, job: string | Buffer): Promise<boolean> {
  attempt.hasServerWrites = true;
  attempt.changedByServer.push({ table: queue, addsJob: action === Action.retry }, { table: failedTableOf(queue), addsJob: false });
  const write = (out: Writer) => writeJobChange(out, action, queue, job);
  return attempt.request(written, write, (reader) => reader.flag(), Op.jobTransaction);
}

export function writeJobChange(out: Writer, action: number, queue: string, job: string | Buffer): void {
  out.u8(action).text(queue).blob(job);
}

export interface FailedPage {
  readonly jobs: readonly FailedJob[];
  /** Empty before the first page, and after the last. */
  readonly cursor: Uint8Array;
}

/** Reads some of the jobs that are given up, as the only call of the attempt. */
export async function readFailed(attempt: Attempt, queue: string, cursor: Uint8Array, limit: number): Promise<FailedPage> {
  let page: FailedPage = { jobs: [], cursor };
  const write = (out: Writer) => out.u8(Action.failed).text(queue).blob(cursor).varint(Math.min(limit, ITEMS_MAX));
  const read = (reader: Reader): void => {
    page = { cursor: reader.blob(), jobs: readAll(reader, readFailedJob) };
  };
  await attempt.requestOnce(write, read, Op.jobTransaction, () => true);
  attempt.close();
  return page;
}

function readFailedJob(reader: Reader): FailedJob {
  return new GivenUpJob(reader.text(), reader.varint(), new Date(reader.varint()), reader.text(), reader.blob());
}
