// Chooses the server to connect to: a standalone server, or the leader of a cluster.

import { homedir } from "node:os";
import * as check from "./arguments.js";
import { InvalidArgumentError } from "./errors.js";

/** Leader addresses learned from redirects that are kept, besides the configured ones. */
const FOUND_MAX = 8;
const HOST_AND_PORT = /^(?:\[([\w.:%-]+)\]|([\p{L}\p{N}_.:%-]+)):([0-9]{1,5})$/u;

export type Place = { readonly host: string; readonly port: number } | { readonly path: string };

export function expandHome(path: string): string {
  return path.startsWith("~/") ? homedir() + path.slice(1) : path;
}

function parseTcp(address: string): Place | undefined {
  const match = HOST_AND_PORT.exec(address);
  const host = match?.[1] ?? match?.[2];
  const port = Number(match?.[3]);
  return host === undefined || port > 0xffff ? undefined : { host, port };
}

/** `host:port`, or the path of a Unix socket, which has a slash. */
export function parseAddress(address: string): Place {
  if (address.includes("/") && !address.includes("://") && !/\p{C}/u.test(address)) return { path: expandHome(address) };
  const place = parseTcp(address);
  if (place !== undefined) return place;
  // Without the text: a URL may contain credentials.
  throw new InvalidArgumentError("address must be host:port, as in localhost:7600, or the path of a Unix socket, and not a URL");
}

export class Route {
  readonly given: readonly string[];
  #known: readonly string[];
  #at = 0;
  #redirect: string | undefined;

  constructor(addresses: unknown) {
    if (typeof addresses !== "string" && !Array.isArray(addresses))
      throw check.wrongType("address", "a string or an array of strings", addresses);
    const list: unknown[] = typeof addresses === "string" ? addresses.split(",") : addresses;
    this.given = list.map((address) => check.text("an address", address).trim()).filter((address) => address !== "");
    for (const address of this.given.length > 0 ? this.given : [""]) parseAddress(address);
    this.#known = this.given;
  }

  /** The address of the current server. */
  get address(): string {
    return this.#redirect ?? (this.#known[this.#at] as string);
  }

  get hasOthers(): boolean {
    return this.#known.length > 1 || this.#redirect !== undefined;
  }

  /** Remembers the current server if a redirect led to it. */
  answered(): void {
    const address = this.#redirect;
    if (address === undefined) return;
    if (!this.#known.includes(address))
      this.#known = [...this.given, ...[...this.#known.slice(this.given.length), address].slice(-FOUND_MAX)];
    this.#at = this.#known.indexOf(address);
    this.#redirect = undefined;
  }

  /** Leaves the current server: for the leader that it named, which returns true, or else for the next address. */
  moveOn(leader: string | undefined): boolean {
    this.#redirect = leader !== undefined && parseTcp(leader) !== undefined ? leader : undefined;
    if (this.#redirect === undefined) this.#at = (this.#at + 1) % this.#known.length;
    return this.#redirect !== undefined;
  }

  toString(): string {
    return this.#known.join(", ");
  }
}
