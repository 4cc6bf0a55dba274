// A throw-away table server for tests.
//
// The server stops and removes its data when its standard input closes. So nothing is left behind even if this process is killed.

import { type ChildProcessWithoutNullStreams, spawn } from "node:child_process";
import type { Socket } from "node:net";
import { clearTimeout, setTimeout } from "node:timers";
import * as check from "../arguments.js";
import type { Dispatcher } from "../dispatcher.js";
import { AbortError, type SeriatimError, UnavailableError } from "../errors.js";
import { open } from "../open.js";
import { checkNames } from "../option-names.js";
import { nothing } from "../requests.js";
import { checkConnectOptions, Database } from "./database.js";
import * as names from "./option-names.js";
import type { TableConnectOptions } from "./types.js";

const START_MS_MAX = 60_000;
/** How much of the end of the server's log an error shows. */
const LOG_CHARS_MAX = 2000;
const INSTALL = "install Seriatim as docs/start.md describes, and put `seriatim` on the PATH or its path into SERIATIM_BIN";

/**
 * Starts a table server with an empty database, and opens that database. `close` stops the server and removes the data.
 * The program is `$SERIATIM_BIN`, or else `seriatim` from the PATH.
 */
export async function temporaryTables(options: TableConnectOptions = check.NO_OPTIONS): Promise<TemporaryDatabase> {
  checkNames("temporaryTables", options, names.OPEN, arguments[1]);
  checkConnectOptions(options);
  if (options.signal?.aborted) throw new AbortError(options.signal.reason);
  const server = new Server(process.env.SERIATIM_BIN || "seriatim");
  try {
    const address = await server.address(options.signal);
    const dispatcher = await open("tables", address, options);
    server.keepProcessAlive(false);
    return new TemporaryDatabase(dispatcher, options, address, () => server.stop());
  } catch (error) {
    await server.stop();
    throw error;
  }
}

/** A database whose server lasts until `close`, and at most as long as this process. */
export class TemporaryDatabase extends Database {
  /** The server's address, for further clients. */
  readonly address: string;
  readonly #stop: () => Promise<void>;

  /** @internal */
  constructor(dispatcher: Dispatcher, options: TableConnectOptions, address: string, stop: () => Promise<void>) {
    super(dispatcher, options, true);
    this.address = address;
    this.#stop = stop;
  }

  /** Closes the client, and resolves once the server has stopped and its data is removed. */
  override async close(): Promise<void> {
    await super.close();
    await this.#stop();
  }
}

class Server {
  readonly #program: string;
  readonly #child: ChildProcessWithoutNullStreams;
  readonly #closed: Promise<unknown>;
  #log = "";

  constructor(program: string) {
    this.#program = program;
    this.#child = spawn(program, ["tables", "serve", "--temporary"]);
    this.#closed = new Promise((resolve) => this.#child.once("close", resolve));
    this.#child.stdin.on("error", nothing); // The server has ended already.
    this.#child.stderr.setEncoding("utf8").on("data", (text: string) => {
      this.#log = (this.#log + text).slice(-LOG_CHARS_MAX);
    });
  }

  /** The first line of the server's output. */
  async address(signal: AbortSignal | undefined): Promise<string> {
    const child = this.#child;
    let timer: NodeJS.Timeout | undefined;
    let cancel = nothing;
    try {
      return await new Promise((resolve, reject) => {
        let output = "";
        child.stdout.setEncoding("utf8").on("data", (text: string) => {
          if (!output.includes("\n")) output += text;
          if (output.includes("\n")) resolve(output.slice(0, output.indexOf("\n")).trim());
        });
        child.on("error", (cause) => reject(this.#failure(`cannot be run (${cause.message})`, cause)));
        child.once("close", (code, killedBy) => reject(this.#failure(`has ended with ${killedBy ?? `the exit code ${code}`}`)));
        timer = setTimeout(() => {
          child.kill("SIGKILL"); // A program that hangs may not read its input either.
          reject(this.#failure(`has printed no address within ${START_MS_MAX / 1000} s`));
        }, START_MS_MAX);
        cancel = () => reject(new AbortError(signal?.reason));
        signal?.addEventListener("abort", cancel);
      });
    } finally {
      clearTimeout(timer);
      signal?.removeEventListener("abort", cancel);
    }
  }

  /** Like an idle client, a server that a test has not closed must let the process end. */
  keepProcessAlive(keeps: boolean): void {
    const { stdin, stdout, stderr } = this.#child;
    for (const handle of [this.#child, stdin as Socket, stdout as Socket, stderr as Socket]) {
      if (keeps) handle.ref();
      else handle.unref();
    }
  }

  async stop(): Promise<void> {
    this.keepProcessAlive(true);
    this.#child.stdin.end();
    await this.#closed;
  }

  #failure(what: string, cause?: Error): SeriatimError {
    const log = this.#log.trim() && `. Its output was:\n${this.#log.trim()}`;
    const message = `\`${this.#program} tables serve --temporary\` ${what}: ${INSTALL}${log}`;
    return Object.assign(new UnavailableError(message, cause && { cause }), { retryable: false });
  }
}
