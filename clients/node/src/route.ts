// Decides which candidate has the next turn, and when: "Finding a server" in the wire protocol. It has no socket and no timer.

import { isIP } from "node:net";
import { formatAddress, type Place, parseTcp } from "./address.js";
import { backoff } from "./backoff.js";
import type { Loss, Target } from "./connection.js";
import { copyOf, type SeriatimError, UnavailableError } from "./errors.js";
import { lookUp } from "./lookup.js";

/** Leader addresses learned from redirects that are kept, besides the given ones. */
const LEARNED_MAX = 8;

/** An address as it was given or learned. */
interface Name {
  readonly place: Place;
  /** The last answer. An IP address or a path stands for itself. */
  candidates: Candidate[];
  /** Set while a lookup runs. */
  stopLookup: (() => void) | undefined;
  /** The error of the latest lookup that failed. */
  failure: NodeJS.ErrnoException | undefined;
}

interface Candidate extends Target {
  readonly name: Name;
  hadTurn: boolean;
  said: Loss | undefined;
}

export class Route {
  readonly #names: Name[];
  readonly #given: number;
  readonly #firstTurnMs: number;
  readonly #lookupEnded: () => void;
  #current: Candidate | undefined;
  /** The exceptions from the given order, for this round. */
  #first: Name | Candidate | undefined;
  #last: Candidate | undefined;
  #turnMs: number;
  #turnRanOut = false;
  #lookupsDue = true;
  #judged = false;
  #redirected = false;
  #pauses = 0;
  /** No turn starts earlier. */
  #turnAt = 0;
  /** The end of the pause after this round. A candidate that a lookup brings meanwhile need not wait for it. */
  #roundAt = Infinity;

  constructor(places: readonly Place[], firstTurnMs: number, lookupEnded: () => void) {
    this.#names = places.map(nameOf);
    this.#given = places.length;
    this.#firstTurnMs = firstTurnMs;
    this.#turnMs = firstTurnMs;
    this.#lookupEnded = lookupEnded;
  }

  /** Whether there may be other candidates than the current one. A lookup can change that during a turn. */
  get hasOthers(): boolean {
    const { candidates } = this.#names[0] as Name;
    return this.#names.length > 1 || candidates.length > 1 || candidates[0] !== this.#current;
  }

  get turnMs(): number {
    return this.hasOthers ? this.#turnMs : Infinity;
  }

  /** Starts a turn, which `lost` ends, or returns the time at which to ask again. `awaited` says whether a caller waits. */
  next(now: number, awaited: boolean): Target | number {
    if (now < this.#turnAt) return this.#turnAt;
    if (now >= this.#roundAt) this.#startRound();
    if (this.#lookupsDue) this.#startLookups(awaited);
    const waiting = this.#waiting();
    const candidate =
      waiting.find((each) => each === this.#first || each.name === this.#first) ??
      waiting.find((each) => each !== this.#last) ??
      waiting[0];
    if (candidate === undefined) return this.#endRound(now);
    candidate.hadTurn = true;
    this.#current = candidate;
    this.#roundAt = Infinity;
    return candidate;
  }

  /** The current candidate has answered the hello. */
  welcomed(): void {
    (this.#current as Candidate).said = undefined;
  }

  /** Ends the current turn. `served` says whether the candidate has answered a request other than a hello or a ping. */
  lost(loss: Loss, served: boolean, now: number): void {
    const candidate = this.#current as Candidate;
    candidate.said = loss;
    const leader = parseTcp(loss.leader ?? "");
    if (served) {
      this.#startRound();
      this.#pauses = 0;
      this.#turnMs = this.#firstTurnMs;
      // A cut says little about the server, which is probably still the leader.
      if (loss.kind === "cut") this.#first = candidate;
      else this.#last = candidate;
    } else if (loss.kind === "silent") this.#turnRanOut = true;
    if (leader !== undefined) this.#follow(leader);
    const pauses = served ? leader === undefined : leader !== undefined && this.#redirected;
    if (pauses) this.#turnAt = now + backoff(this.#pauses++);
    this.#redirected = leader !== undefined;
    if (this.#waiting().length === 0) this.#endRound(now);
  }

  /**
   * The error for the waiting calls, once for each round that leaves no hope. Ask between turns.
   * @param impatient Whether it also counts that nothing listens, or that a name does not exist.
   * @param tables Whether the client needs a table server.
   */
  verdict(impatient: boolean, tables = false): SeriatimError | undefined {
    // A running lookup may bring another candidate.
    if (this.#judged || this.#waiting().length > 0 || this.#names.some((name) => name.stopLookup)) return undefined;
    this.#judged = true;
    const hopeless = ({ place, said }: Candidate): boolean =>
      said?.kind === "refused" || (said?.kind === "missing" && (impatient || ("host" in place && place.host === "::1")));
    const isDead = ({ candidates, failure }: Name): boolean =>
      candidates.length > 0 ? candidates.every(hopeless) : impatient && failure?.code === "ENOTFOUND";
    if (!this.#names.every(isDead)) return undefined;
    const refusal = this.refusal();
    if (refusal !== undefined || !impatient) return refusal;
    const command = tables ? "`seriatim tables serve`" : "`seriatim serve`";
    const advice = `check the address, start a server with ${command}, or pass timeoutMs to wait for one that is starting`;
    const cause = this.#current?.said?.error.cause ?? this.#names[0]?.failure;
    return new UnavailableError(`cannot connect to ${this.#report()} (${advice})`, { cause });
  }

  /** The error of the first candidate that refuses the client, with the words of all. */
  refusal(): SeriatimError | undefined {
    const error = this.#candidates().find((each) => each.said?.kind === "refused")?.said?.error;
    return error && copyOf(error, `cannot connect to ${this.#report()}`);
  }

  /** The error at a deadline. */
  unavailable(): UnavailableError {
    const cause = this.#current?.said?.error ?? this.#names[0]?.failure;
    return new UnavailableError(`no reply before the deadline from ${this.#report()}`, cause && { cause });
  }

  close(): void {
    for (const name of this.#names) name.stopLookup?.();
  }

  #report(): string {
    const lines = this.#names.flatMap(({ place, candidates, failure }) => {
      const address = formatAddress(place);
      if (candidates.length === 0)
        return `${address}: ${failure ? `the lookup failed with ${failure.code}` : "the lookup has no answer yet"}`;
      return candidates.map((each) => {
        const said = each.said?.error.message ?? (each.hadTurn ? "no reply yet" : "not tried yet");
        return `${address}${each.place === place ? "" : ` at ${formatAddress(each.place)}`}: ${said}`;
      });
    });
    return lines.join("; ");
  }

  #candidates(): Candidate[] {
    return this.#names.flatMap((name) => name.candidates);
  }

  #waiting(): Candidate[] {
    return this.#candidates().filter((each) => !each.hadTurn);
  }

  #startRound(): void {
    for (const candidate of this.#candidates()) candidate.hadTurn = false;
    if (this.#turnRanOut) this.#turnMs *= 2;
    this.#turnRanOut = false;
    this.#first = undefined;
    this.#last = undefined;
    this.#lookupsDue = true;
    this.#judged = false;
    this.#roundAt = Infinity;
  }

  #endRound(now: number): number {
    if (this.#roundAt === Infinity) this.#roundAt = Math.max(this.#turnAt, now + backoff(this.#pauses++));
    return this.#roundAt;
  }

  #follow(leader: Place): void {
    let name = this.#names.find((each) => formatAddress(each.place) === formatAddress(leader));
    if (name === undefined) {
      name = nameOf(leader);
      if (this.#names.push(name) > this.#given + LEARNED_MAX) this.#names.splice(this.#given, 1)[0]?.stopLookup?.();
      this.#lookupsDue ||= name.candidates.length === 0;
    }
    // One that has itself redirected gets no second turn, so a round ends even if members keep naming each other.
    for (const candidate of name.candidates) if (!candidate.said?.leader) candidate.hadTurn = false;
    this.#first = name;
  }

  #startLookups(awaited: boolean): void {
    this.#lookupsDue = false;
    // A lookup keeps the process alive. Without a caller, slow ones must not overlap for ever.
    const repeats = awaited || !this.#names.some((name) => name.stopLookup);
    for (const name of this.#names) {
      const isNew = name.candidates.length === 0 && name.failure === undefined;
      if (!name.stopLookup && (repeats || isNew)) this.#lookUp(name);
    }
  }

  #lookUp(name: Name): void {
    const { place } = name;
    if (isLiteral(place) || "path" in place) return;
    const known = (host: string) => name.candidates.find((each) => "host" in each.place && each.place.host === host);
    name.stopLookup = lookUp(place.host, (result) => {
      name.stopLookup = undefined;
      if (!Array.isArray(result)) name.failure = result;
      else name.candidates = result.map((host) => known(host) ?? candidateOf(name, { host, port: place.port }));
      this.#lookupEnded();
    });
  }
}

function isLiteral(place: Place): boolean {
  return "path" in place || isIP(place.host) !== 0;
}

function nameOf(place: Place): Name {
  const name: Name = { place, candidates: [], stopLookup: undefined, failure: undefined };
  if (isLiteral(place)) name.candidates.push(candidateOf(name, place));
  return name;
}

function candidateOf(name: Name, place: Place): Candidate {
  const host = "host" in name.place ? name.place.host.replace(/\.$/, "") : "";
  return { name, place, servername: isIP(host) === 0 ? host : "", hadTurn: false, said: undefined };
}
