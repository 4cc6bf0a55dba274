// The first connection of a client, to a sequencer or a table server.

import { performance } from "node:perf_hooks";
import { parseAddresses } from "./address.js";
import * as check from "./arguments.js";
import { Pause } from "./call.js";
import { Dispatcher } from "./dispatcher.js";
import { InvalidArgumentError, UnavailableError } from "./errors.js";
import { ask, nothing } from "./requests.js";
import { Session } from "./session.js";
import { secureContext } from "./trust.js";
import type { ConnectOptions } from "./types.js";
import { Op } from "./wire.js";

/** Resolves once a server of this kind has answered. */
export async function open(kind: "sequencer" | "tables", address: unknown, options: ConnectOptions): Promise<Dispatcher> {
  const places = parseAddresses(address);
  check.options(options);
  const { label = "", token = "", timeoutMs, replyTimeoutMs = 5000, silenceTimeoutMs = 1000, sequencerId, signal } = options;
  if (sequencerId !== undefined && check.bytes("sequencerId", sequencerId).length !== 16) {
    throw new InvalidArgumentError("sequencerId must be the 16 bytes from client.state()");
  }
  const session = new Session(check.label(label), check.token(token), sequencerId && Uint8Array.from(sequencerId));
  session.tables = kind === "tables";
  const settings = {
    timeoutMs,
    replyTimeoutMs: check.positiveWait("replyTimeoutMs", replyTimeoutMs),
    silenceTimeoutMs: check.positiveWait("silenceTimeoutMs", silenceTimeoutMs),
    trustNetwork: check.flag("trustNetwork", options.trustNetwork),
  };
  session.givesUpWithinMs = settings.silenceTimeoutMs + settings.replyTimeoutMs;
  const dispatcher = new Dispatcher(session, places, settings);
  try {
    const startedAt = performance.now();
    const fromFile = typeof options.tls === "string";
    const context = secureContext(options.tls);
    dispatcher.context = await (fromFile ? readInTime(dispatcher, context, signal) : context);
    const leftMs = dispatcher.timeoutMs - (fromFile ? performance.now() - startedAt : 0);
    await ask(dispatcher, Op.ping, { signal, timeoutMs: leftMs }, nothing, nothing);
    return dispatcher;
  } catch (error) {
    await dispatcher.close();
    throw error;
  }
}

/** A file can take for ever: on a network file system, or while the program keeps Node's thread pool busy. */
async function readInTime<T>(dispatcher: Dispatcher, read: Promise<T>, signal: AbortSignal | undefined): Promise<T> {
  const pause = new Pause(dispatcher);
  dispatcher.watch(pause, dispatcher.timeoutMs, signal);
  const late = pause.promise.then(() => {
    throw new UnavailableError("the CA file was not read before the deadline: its file system is slow, or the event loop was blocked");
  });
  try {
    return await Promise.race([read, late]);
  } finally {
    pause.succeed(undefined);
  }
}
