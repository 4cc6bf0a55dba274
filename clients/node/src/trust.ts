// The certificates that a client trusts. Errors never show a file's content, which could be a private key.

import { X509Certificate } from "node:crypto";
import { createReadStream } from "node:fs";
import { buffer } from "node:stream/consumers";
import { createSecureContext, type SecureContext } from "node:tls";
import { expandHome } from "./address.js";
import { wrongType } from "./arguments.js";
import { InvalidArgumentError } from "./errors.js";

const FILE_BYTES_MAX = 4 << 20;
const BEGIN = "-----BEGIN CERTIFICATE-----";
const CERTIFICATE = /-----BEGIN CERTIFICATE-----([A-Za-z0-9+/=\s]+)-----END CERTIFICATE-----/g;

export async function secureContext(tls: unknown): Promise<SecureContext | undefined> {
  if (tls === undefined || tls === false) return undefined;
  if (tls === true) return createSecureContext();
  if (typeof tls === "string") return createSecureContext({ ca: certificates(tls, await read(tls)) });
  if (typeof tls === "object" && tls?.constructor?.name === "SecureContext") return tls as SecureContext;
  throw wrongType("tls", "the path of a CA file, a boolean or the result of tls.createSecureContext()", tls);
}

async function read(path: string): Promise<Buffer> {
  if (path.includes("-----") || /\p{C}/u.test(path)) throw new InvalidArgumentError("tls must be the path of a CA file, not its content");
  let data: Buffer;
  try {
    data = await buffer(createReadStream(expandHome(path), { end: FILE_BYTES_MAX }));
  } catch (cause) {
    throw new InvalidArgumentError(`cannot read the CA file ${path}: ${(cause as NodeJS.ErrnoException).code}`, { cause });
  }
  if (data.length > FILE_BYTES_MAX) throw new InvalidArgumentError(`the CA file ${path} is larger than 4 MiB: check the path`);
  return data;
}

/** The certificates as PEM. Never none, which would mean Node's own. */
function certificates(path: string, data: Buffer): string[] {
  // PEM is ASCII, so removing the zero bytes decodes UTF-16 of either byte order.
  const text = data.toString("latin1").replaceAll("\0", "");
  const bodies = Array.from(text.matchAll(CERTIFICATE), (match) => Buffer.from(match[1] ?? "", "base64"));
  const refuse = (what: string) => new InvalidArgumentError(`the CA file ${path} contains ${what}`);
  if (bodies.length !== text.split(BEGIN).length - 1) throw refuse("a truncated or damaged certificate");
  if (bodies.length === 0 && text.includes("PRIVATE KEY-----")) throw refuse("a private key and no certificate");
  try {
    const found: string[] = [];
    let rest = bodies.length > 0 ? Buffer.concat(bodies) : data;
    do {
      const certificate = new X509Certificate(rest);
      found.push(certificate.toString());
      rest = rest.subarray(certificate.raw.length);
    } while (rest.length > 0);
    return found;
  } catch {
    throw refuse("no valid certificate in PEM or DER format");
  }
}
