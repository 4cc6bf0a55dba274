// Refuses the options that a call does not have. JavaScript would ignore them, and TypeScript sees them only in an object literal.
// Callers take surplus arguments from `arguments`, because a declared parameter would invite them.

import { NO_OPTIONS, wrongType } from "./arguments.js";
import { InvalidArgumentError } from "./errors.js";

/** The options of a call. An object is faster than a `Set`, and shows its keys to the compiler. */
type Names = Readonly<Record<string, true>>;

/** The compiler accepts only a list that has all the keys of `Options`, and no others. */
type NamesOf<Options, List> = List & Record<keyof Options, true> & Record<Exclude<keyof List, keyof Options>, never>;

export const CALL = { timeoutMs: true, signal: true } as const;
export const CONNECT = {
  ...CALL,
  label: true,
  replyTimeoutMs: true,
  silenceTimeoutMs: true,
  token: true,
  tls: true,
  trustNetwork: true,
  sequencerId: true,
} as const;
export const CHAIN = { label: true, lifetimeMs: true, deferred: true } as const;
export const BEGIN = { ...CHAIN, ...CALL, long: true, detached: true, queue: true } as const;
export const RETRY = { ...CALL, retries: true } as const;
export const RUN = { ...BEGIN, ...RETRY } as const;
export const LEASE = { ...CALL, count: true, leaseMs: true } as const;
export const BATCH_APPLIED = { ...CALL, parts: true } as const;
export const BATCH_FAILED = { ...CALL, unreadable: true } as const;

/** The stems of the names that other libraries have for an option. */
const SYNONYMS: Readonly<Record<string, readonly string[]>> = {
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
  after: ["from", "since", "position"],
  tls: ["ssl", "ca", "cafile"],
};

/** In a shorter name, one other letter makes another word. */
const TYPO_LETTERS_MIN = 5;
/** Keys may come from a program's users, and must not fill the log. */
const KEY_CHARS_MAX = 64;

/**
 * Refuses each key that is not among the names. The call itself checks that `options` is an object.
 * @param surplus The argument after the options.
 */
export function checkNames<Options, List extends Names>(
  call: string,
  options: Options,
  names: NamesOf<Options, List>,
  surplus?: unknown,
): void {
  if (surplus !== undefined) throw tooMany(call, "pass all options in one object, as the last argument");
  if (options === NO_OPTIONS || typeof options !== "object" || options === null) return;
  if (options instanceof AbortSignal) throw new InvalidArgumentError("options must not be a signal: pass { signal }");
  // A misplaced tuple, `Map`, date or promise would count as an object without options.
  if (Symbol.iterator in options || isOpaque(options))
    throw wrongType(`the options of ${call}`, "a plain object", options, adviceFor(undefined, names));
  for (const key in options) {
    if ((names as Names)[key] === true || options[key] === undefined || key in Object.prototype) continue;
    const shown = key.slice(0, KEY_CHARS_MAX);
    const advice = adviceFor(nearMissOf(shown, names), names);
    throw new InvalidArgumentError(`${call} has no option ${JSON.stringify(shown)}, and has done nothing: ${advice}`);
  }
}

/** For a call without options. `surplus` is the argument after its last. */
export function checkNoOptions(call: string, surplus: unknown): void {
  if (surplus === undefined) return;
  if (typeof surplus !== "object") throw tooMany(call, "leave it out");
  checkNames(call, surplus as object, NO_OPTIONS);
}

/** For a call that takes one item, and has got several arguments. It stays usable as the callback of `map` or `forEach`. */
export function checkOneItem(call: string, item: string, given: IArguments): void {
  if (!isCallback(given) && [...given].slice(1).some((each) => each !== undefined)) throw tooMany(call, `pass one ${item} in each call`);
}

/** As `checkOneItem`, for a call in which a number after the item is more likely the program's own than the index of an iterator. */
export function checkNoNumber(call: string, item: string, advice: string, given: IArguments): void {
  if (typeof given[1] === "number" && given[2] === undefined) throw tooMany(call, advice);
  checkOneItem(call, item, given);
}

/** Whether the arguments are those that a collection or an iterator passes to a callback. */
function isCallback([item, place, collection]: IArguments): boolean {
  if (collection instanceof Set) return place === item;
  if (collection instanceof Map) return collection.has(place);
  // `Array.from` and the methods of an iterator pass only the index.
  const isIndexed = collection === undefined || Array.isArray(collection) || ArrayBuffer.isView(collection);
  return isIndexed && Number.isInteger(place) && place >= 0;
}

function tooMany(call: string, advice: string): InvalidArgumentError {
  return new InvalidArgumentError(`${call} has an argument too many, and has done nothing: ${advice}`);
}

function isOpaque(options: object): boolean {
  return options instanceof Date || options instanceof RegExp || options instanceof Promise;
}

function adviceFor(meant: string | undefined, names: Names): string {
  const known = Object.keys(names).join(", ");
  if (known === "") return "the call takes no options";
  return meant === undefined ? `its options are ${known}` : `the nearest is ${meant}, and its options are ${known}`;
}

/** The name that the key misspells, or that other libraries call so. */
function nearMissOf(key: string, names: Names): string | undefined {
  const stem = stemOf(key);
  const isMeant = (name: string): boolean => {
    const known = stemOf(name);
    return known === stem || SYNONYMS[name]?.includes(stem) || (known.length >= TYPO_LETTERS_MIN && isTypo(stem, known));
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
