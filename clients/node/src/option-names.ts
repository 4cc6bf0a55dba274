// Finds the options that a call does not have. JavaScript would ignore them, and TypeScript sees them only in an object literal.
//
// Programs may pass one object to several calls, so an unknown option usually gets only a warning. It is refused if the call would
// otherwise delete too much, or if the option is a near miss of one without which the call does something else.

import { NO_OPTIONS } from "./arguments.js";
import { InvalidArgumentError } from "./errors.js";
import { warn } from "./warning.js";

/** The options of a call. An object is faster than a `Set`, and shows its keys to the compiler. */
type Names = Readonly<Record<string, true>>;

/** The compiler accepts only a list that has all the keys of `Options`, and no others. */
type NamesOf<Options, List> = List & Record<keyof Options, true> & Record<Exclude<keyof List, keyof Options>, never>;

/** Whether a call that deletes rows may delete too many if it ignores this key. */
export type MayNarrow = (key: string) => boolean;

export const CALL = { timeoutMs: true, signal: true } as const;
export const CONNECT = {
  ...CALL,
  label: true,
  replyTimeoutMs: true,
  silenceTimeoutMs: true,
  token: true,
  tls: true,
  sequencerId: true,
} as const;
export const CHAIN = { label: true, lifetimeMs: true, deferred: true } as const;
export const BEGIN = { ...CHAIN, ...CALL, long: true, detached: true, queue: true } as const;
export const RETRY = { ...CALL, retries: true } as const;
export const RUN = { ...BEGIN, ...RETRY } as const;
export const LEASE = { ...CALL, count: true, leaseMs: true } as const;
export const BATCH_APPLIED = { ...CALL, parts: true } as const;
export const BATCH_FAILED = { ...CALL, unreadable: true } as const;

/** The options without which a call has another result, with the stems of their names in other libraries. */
const DECISIVE: Readonly<Record<string, readonly string[]>> = {
  prefix: ["startswith", "beginswith"],
  start: ["gt", "gte", "from", "begin", "min", "after", "startat", "startafter", "startkey", "lowerbound"],
  end: ["lt", "lte", "to", "until", "stop", "max", "before", "endat", "endbefore", "endkey", "upperbound"],
  limit: ["take", "pagesize"],
  reverse: ["reversed", "rev", "desc", "descending"],
  cursor: ["pagetoken", "nextcursor"],
  timeToLiveMs: ["ttl", "ex", "px", "expire", "expires", "expiry", "expiresin", "expiresat", "expiration", "expirationttl", "maxage"],
  delayMs: ["runat", "startafter"],
  idempotencyKey: ["idempotency", "idempotencyid"],
  serializable: ["isolation", "isolationlevel"],
  counters: [],
  tables: [],
  topics: [],
  after: ["from", "since", "position"],
  holder: [],
  save: [],
  tls: ["ssl", "ca", "cafile"],
  sequencerId: [],
  deferred: [],
  parts: [],
};

/** In a shorter name, one other letter makes another word. */
const TYPO_LETTERS_MIN = 5;
/** Keys may come from a program's users, and must not fill the memory or the log. */
const WARNINGS_MAX = 1024;
const KEY_CHARS_MAX = 64;

/** For each call and key that has had its warning: the option of which the key is a near miss. */
const warned = new Map<string, string | undefined>();

/** Refuses, or warns of, each key that is not among the names. The call itself checks that `options` is an object. */
export function checkNames<Options, List extends Names>(
  call: string,
  options: Options,
  names: NamesOf<Options, List>,
  mayNarrow?: MayNarrow,
): void {
  if (options === NO_OPTIONS || typeof options !== "object") return;
  for (const key in options) {
    if ((names as Names)[key] === true || options[key] === undefined || key in Object.prototype) continue;
    // The members of a misplaced tuple or signal are no options.
    if (Symbol.iterator in (options as object) || options instanceof AbortSignal) return;
    judge(call, key.slice(0, KEY_CHARS_MAX), options as Record<string, unknown>, names, mayNarrow);
  }
}

/** For a call without options. `surplus` is the argument after its last. */
export function checkNoOptions(call: string, surplus: unknown): void {
  if (surplus !== undefined) checkNames(call, surplus as object, NO_OPTIONS);
}

function judge(call: string, key: string, options: Record<string, unknown>, names: Names, mayNarrow: MayNarrow | undefined): void {
  const place = `${call} ${key}`;
  const isWarned = warned.has(place);
  const meant = isWarned ? warned.get(place) : nearMissOf(key, names);
  const lacksDecisive = meant !== undefined && meant in DECISIVE && options[meant] === undefined;
  if (lacksDecisive || mayNarrow?.(key)) {
    throw new InvalidArgumentError(`${call} has no option ${JSON.stringify(key)}, and has done nothing: ${adviceFor(meant, names)}`);
  }
  if (isWarned || warned.size >= WARNINGS_MAX) return;
  warned.set(place, meant);
  warn(`${call} has no option ${JSON.stringify(key)}, and ignores it: ${adviceFor(meant, names)}`);
}

function adviceFor(meant: string | undefined, names: Names): string {
  const known = Object.keys(names).join(", ");
  if (known === "") return "the call takes no options";
  return meant === undefined ? `its options are ${known}` : `the nearest is ${meant}, and its options are ${known}`;
}

/** The name that the key misspells, or that other libraries call so. */
export function nearMissOf(key: string, names: Names): string | undefined {
  const stem = stemOf(key);
  const isMeant = (name: string): boolean => {
    const known = stemOf(name);
    return known === stem || DECISIVE[name]?.includes(stem) || (known.length >= TYPO_LETTERS_MIN && isTypo(stem, known));
  };
  return Object.keys(names).find(isMeant);
}

/** A name without its case, its separators and its unit of time. */
function stemOf(name: string): string {
  return name
    .toLowerCase()
    .replace(/[-_ ]/g, "")
    .replace(/(?<=...)(ms|millis|milliseconds|secs?|seconds|minutes|hours|days)$/, "");
}

/** Whether one letter is missing, added or replaced, or two neighbours are swapped. */
function isTypo(word: string, known: string): boolean {
  let same = 0;
  while (same < word.length && word[same] === known[same]) same++;
  const [rest, knownRest] = [word.slice(same), known.slice(same)];
  const swapped = rest.charAt(1) + rest.charAt(0) + rest.slice(2);
  return rest === knownRest.slice(1) || rest.slice(1) === knownRest || rest.slice(1) === knownRest.slice(1) || swapped === knownRest;
}
