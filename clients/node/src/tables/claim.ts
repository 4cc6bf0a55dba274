// The claim of an idempotency key. It names the request too, so that the server can tell a repetition from a reuse of the key.

import { InvalidArgumentError } from "../errors.js";
import type { Key } from "../types.js";
import { Writer } from "../wire.js";
import { changeId } from "../xxh3.js";
import * as arg from "./arguments.js";
import type { Fingerprint } from "./records.js";
import type { TableRunOptions, TableWriteOptions } from "./types.js";

const RequestKind = { run: 0, runWithFingerprint: 1, singleWrite: 2 } as const;
/** The `Writer` grows for a larger write. */
const ENCODING_BYTES = 256;

export interface Claim extends Fingerprint {
  readonly key: Key;
}

/** Checks the options. Returns nothing if they have no key. */
export function claimOfRun({ idempotencyKey, fingerprint }: TableRunOptions): Claim | undefined {
  const key = arg.idempotencyKey(idempotencyKey);
  if (fingerprint === undefined) return key === undefined ? undefined : { key, requestKind: RequestKind.run, hash: 0n };
  if (key === undefined)
    throw new InvalidArgumentError("a fingerprint belongs to an idempotency key, and this run has none: pass idempotencyKey");
  return { key, requestKind: RequestKind.runWithFingerprint, hash: changeId(arg.data("fingerprint", fingerprint)) };
}

/**
 * Like `claimOfRun`, for a single write of the database handle.
 * @param encode Writes the bytes that all clients hash for this write.
 */
export function claimOfWrite({ idempotencyKey }: TableWriteOptions, encode: (out: Writer) => void): Claim | undefined {
  const key = arg.idempotencyKey(idempotencyKey);
  if (key === undefined) return undefined;
  const out = new Writer(ENCODING_BYTES);
  encode(out);
  return { key, requestKind: RequestKind.singleWrite, hash: changeId(out.take()) };
}
