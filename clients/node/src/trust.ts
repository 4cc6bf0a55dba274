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
  // A context skips what it cannot read, so each certificate is parsed here.
  const [, ...sections] = data.toString("latin1").split(BEGIN);
  try {
    if (sections.length > 0) return sections.map((section) => new X509Certificate(BEGIN + section).toString());
    const certificate = new X509Certificate(data);
    if (certificate.raw.length === data.length) return [certificate.toString()];
  } catch {
    // OpenSSL's message names no way out.
  }
  throw new InvalidArgumentError(`the CA file ${path} ${whyUnusable(data.toString("latin1"))}`);
}

function whyUnusable(bytes: string): string {
  if (bytes.startsWith("\xff\xfe") || bytes.startsWith("\xfe\xff")) return "is UTF-16: save it as UTF-8";
  if (bytes.includes(BEGIN)) return "contains a certificate that is truncated or has lost its line breaks: copy the file again";
  if (bytes.includes("PRIVATE KEY-----")) return "contains a private key and no certificate";
  return "contains neither certificates in PEM format nor a single one in DER format";
}
