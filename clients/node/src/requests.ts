// The requests that transactions, chains and the client have in common.

import { SimpleCall } from "./call.js";
import type { EndOp } from "./cleanup.js";
import type { Dispatcher } from "./dispatcher.js";
import { AbortError } from "./errors.js";
import { readFailure, readStatus } from "./replies.js";
import type { Known } from "./session.js";
import type { CallOptions, Status } from "./types.js";
import { Op, type Reader, type Writer } from "./wire.js";

export function nothing(): void {}

export function ask<T>(
  dispatcher: Dispatcher,
  op: number,
  options: CallOptions,
  write: (out: Writer) => void,
  read: (reader: Reader) => T,
): Promise<T> {
  return dispatcher.submit(new SimpleCall(dispatcher, op, write, read), options);
}

/** Status or Settle. */
export function askStatus(dispatcher: Dispatcher, op: number, pointer: bigint, options: CallOptions): Promise<Status> {
  return ask(dispatcher, op, options, (out) => out.u64(pointer), readStatus);
}

/** Unless the caller cancels, a request that fails goes on in the background. `until` is the transaction's deadline. */
function end<T>(
  dispatcher: Dispatcher,
  op: EndOp,
  pointer: bigint,
  until: number,
  options: CallOptions,
  read: (reader: Reader) => T,
): Promise<T> {
  return ask(dispatcher, op, options, (out) => out.u64(pointer), read).catch((error) => {
    if (!(error instanceof AbortError)) dispatcher.cleanUp(op, pointer, until);
    throw error;
  });
}

export function abort(dispatcher: Dispatcher, pointer: bigint, until: number, options: CallOptions): Promise<Status> {
  return end(dispatcher, Op.abort, pointer, until, options, readStatus);
}

export function invalidate(dispatcher: Dispatcher, pointer: bigint, until: number, options: CallOptions): Promise<boolean> {
  return end(dispatcher, Op.invalidate, pointer, until, options, (reader) => reader.flag());
}

/** `known` dates from before the first request with this number, because a repeated one returns the same pointer. */
export function checkpoint(dispatcher: Dispatcher, pointer: bigint, number: number, known: Known, options: CallOptions): Promise<bigint> {
  const read = (reader: Reader): bigint => {
    const tag = reader.u8();
    if (tag !== 0) throw readFailure(reader, tag, pointer, () => undefined);
    const next = reader.u64();
    dispatcher.session.received(next, 1, known);
    return next;
  };
  return ask(dispatcher, Op.checkpoint, options, (out) => out.u64(pointer).varint(number), read);
}

/** Ends a transaction and never rejects, so that it cannot mask another error. Not even a cancellation drops the request. */
export async function endQuietly(dispatcher: Dispatcher, op: EndOp, pointer: bigint, until: number, options: CallOptions): Promise<void> {
  try {
    await (op === Op.abort ? abort : invalidate)(dispatcher, pointer, until, options);
  } catch (error) {
    if (error instanceof AbortError) dispatcher.cleanUp(op, pointer, until);
  }
}
