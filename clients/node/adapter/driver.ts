// The messages between the adapter and the driver.

import { isUtf8 } from "node:buffer";
import type * as seriatim from "../src/index.js";

/** The driver told a function or a participant to fail. */
export class Failed extends Error {}

export type JsonElement = null | boolean | string | JsonElement[] | Partial<Record<"int" | "bytes" | "uuid" | "f32" | "f64", string>>;
export type JsonKey = string | JsonElement[];

/** The fields of all steps. The driver sends those that the op requires. */
export interface Step extends Partial<Record<"writes" | "reads" | "marks" | "adds" | "check_adds" | "participants" | "undo", string[]>> {
  id: number;
  op: string;
  client: string;
  tx: string;
  chain?: string;
  addresses: string[];
  label?: string;
  timeout_ms?: number;
  reply_timeout_ms?: number;
  lifetime_ms?: number;
  token?: string;
  ca_file?: string;
  trust_network?: boolean;
  unknown_option?: string;
  async?: boolean;
  long?: boolean;
  deferred?: boolean;
  detached?: boolean;
  queue?: string;
  stoppable?: boolean;
  keep?: boolean;
  retries?: number;
  commit_and_wrap?: boolean;
  versions: string[];
  parts: Record<string, string>;
  pointer: string;
  count: number;
  stores: string[];
  store: string;
  bound: string;
  step: number;
  serializable?: boolean;
  attempts?: number;
  holder: string;
  after?: string;
  table: string;
  keys?: JsonKey[];
  tuples: JsonElement[][];
  packed: string[];
  trace?: boolean;
  idempotency_key?: string;
  fingerprint?: string;
  deadline_ms?: number;
  done?: boolean;
  do: unknown;
  tables?: { table: string; prefix?: JsonKey }[];
  topics?: string[];
  drops?: boolean;
  name: string;
  copy?: boolean;
  pieces?: boolean;
  idle_ms?: number;
  batch?: number;
  rebuilds?: string[];
  lease_ms?: number;
  concurrency?: number;
  time_limit_ms?: number;
  retry_pause_ms?: number;
  saves?: boolean;
}

export interface Answer {
  answer: number;
  fail?: string;
  do?: unknown;
}

export class Names<T> extends Map<string | undefined, T> {
  need(name: string | undefined): T {
    const value = this.get(name);
    if (value === undefined) throw new Error(`nothing is named ${name}`);
    return value;
  }

  take(name: string | undefined): T {
    const value = this.need(name);
    this.delete(name);
    return value;
  }
}

export const outcomes = new Map<number, seriatim.Outcome>();
export const calls = new Map<number, (answer: Answer) => void>();
let lastCall = 0;

export function send(message: object): void {
  process.stdout.write(`${JSON.stringify(message, (_, value) => (typeof value === "bigint" ? value.toString() : value))}\n`);
}

export async function ask(fields: object): Promise<Answer> {
  const call = ++lastCall;
  send({ call, ...fields });
  const answer = await new Promise<Answer>((resolve) => calls.set(call, resolve));
  calls.delete(call);
  if (answer.fail !== undefined) throw new Failed(answer.fail);
  return answer;
}

export function connectOptions(step: Step): seriatim.ConnectOptions {
  const { label, token, ca_file: tls, timeout_ms: timeoutMs, reply_timeout_ms: replyTimeoutMs } = step;
  return { label, token, tls, timeoutMs, replyTimeoutMs, trustNetwork: step.trust_network, ...unknownOption(step) };
}

export function unknownOption({ unknown_option: name }: Pick<Step, "unknown_option">): object {
  return name === undefined ? {} : { [name]: 1 };
}

export function keyOf(text: string): seriatim.Key {
  return text.startsWith("hex:") ? Buffer.from(text.slice(4), "hex") : text;
}

export function shown(data: seriatim.Key | undefined): string | null {
  if (data === undefined) return null;
  const bytes = Buffer.from(data);
  return isUtf8(bytes) && !bytes.toString().startsWith("hex:") ? bytes.toString() : `hex:${bytes.toString("hex")}`;
}
