// The forms of a server's address.

import { BlockList, isIPv4 } from "node:net";
import { homedir } from "node:os";
import * as check from "./arguments.js";
import { InvalidArgumentError } from "./errors.js";

const HOST_AND_PORT = /^(?:\[([\w.:%-]+)\]|([\p{L}\p{N}_.:%-]+)):([0-9]{1,5})$/u;
const UNIX = "unix:";

/** The rule for IPv4 also matches the addresses that are mapped to IPv6. */
const LOOPBACK = new BlockList();
LOOPBACK.addSubnet("127.0.0.0", 8, "ipv4");
LOOPBACK.addAddress("::1", "ipv6");

export type Tcp = { readonly host: string; readonly port: number };
export type Place = Tcp | { readonly path: string };

export function expandHome(path: string): string {
  return path.startsWith("~/") ? homedir() + path.slice(1) : path;
}

export function parseTcp(address: string): Tcp | undefined {
  const [, bracketed, name, port] = HOST_AND_PORT.exec(address) ?? [];
  const host = bracketed ?? name;
  return host === undefined || Number(port) > 0xffff ? undefined : { host, port: Number(port) };
}

function parseUnix(address: string): Place | undefined {
  const path = address.startsWith(UNIX) ? address.slice(UNIX.length) : address.includes("/") && !address.includes("://") ? address : "";
  return path === "" || /\p{C}/u.test(path) ? undefined : { path: expandHome(path) };
}

function parseAddress(address: string): Place {
  const place = parseUnix(address) ?? parseTcp(address);
  if (place !== undefined) return place;
  // Without the text: a URL may contain credentials.
  throw new InvalidArgumentError("address must be host:port, as in localhost:7600 or [::1]:7600, or unix:PATH, and not a URL");
}

/** The places in an array of addresses, or in a list with commas. There is at least one. */
export function parseAddresses(addresses: unknown): Place[] {
  if (typeof addresses !== "string" && !Array.isArray(addresses))
    throw check.wrongType("address", "a string or an array of strings", addresses);
  const list: unknown[] = typeof addresses === "string" ? addresses.split(",") : addresses;
  const texts = list.map((address) => check.text("an address", address).trim()).filter((address) => address !== "");
  return (texts.length > 0 ? texts : [""]).map(parseAddress);
}

/** Whether a path or an IP address is certain to stay on this machine. */
export function isLocal(place: Place): boolean {
  return "path" in place || LOOPBACK.check(place.host, isIPv4(place.host) ? "ipv4" : "ipv6");
}

export function formatAddress(place: Place): string {
  if ("path" in place) return UNIX + place.path;
  return `${place.host.includes(":") ? `[${place.host}]` : place.host}:${place.port}`;
}
