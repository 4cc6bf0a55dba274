// The lookup of host names.

import { spawn } from "node:child_process";
import { lookup } from "node:dns";
import { isIP, type Socket } from "node:net";
import { clearTimeout, setTimeout } from "node:timers";

/** After this long, a lookup may be waiting for a thread, or may be another client's that hangs. */
const STUCK_MS = 1000;
const GETENT = "/usr/bin/getent";

/** A process runs only two lookups at once and cannot cancel one. With one for each client, a slow name would block the program's. */
const running = new Map<string, Set<Answer>>();

/** The IP addresses of a host, or why there are none. */
type Answer = (result: string[] | NodeJS.ErrnoException) => void;

/** Asks the system's resolver, and calls `answer` at most once. Returns a function that gives the lookup up. */
export function lookUp(host: string, answer: Answer): () => void {
  let stopChild: (() => void) | undefined;
  const timer = setTimeout(() => {
    stopChild = inChild(host, end);
  }, STUCK_MS).unref();
  const stop = (): void => {
    clearTimeout(timer);
    stopChild?.();
    waiters.delete(end);
  };
  const end: Answer = (result) => {
    if (!waiters.has(end)) return;
    stop();
    answer(Array.isArray(result) ? [...new Set(result)] : result);
  };
  const waiters = running.get(host) ?? inPool(host);
  waiters.add(end);
  return stop;
}

function inPool(host: string): Set<Answer> {
  const waiters = new Set<Answer>();
  running.set(host, waiters);
  void new Promise<string[]>((resolve, reject) => {
    lookup(host, { all: true }, (error, found) => (error ? reject(error) : resolve(found.map((each) => each.address))));
  })
    .catch((error: NodeJS.ErrnoException) => error)
    .then((result) => {
      running.delete(host);
      for (const waiter of waiters) waiter(result);
    });
  return waiters;
}

/** Asks the same resolver without Node's thread pool. Only addresses count: after any failure, the pool's lookup decides. */
function inChild(host: string, answer: Answer): (() => void) | undefined {
  try {
    const child = spawn(GETENT, ["ahosts", "--", host], { stdio: ["ignore", "pipe", "ignore"] });
    child.on("error", () => {}).unref();
    let output = "";
    (child.stdout as Socket).unref().on("data", (chunk) => {
      output += chunk;
    });
    child.on("close", (code) => {
      const found = output.match(/^\S+/gm)?.filter((address) => isIP(address) !== 0) ?? [];
      if (code === 0 && found.length > 0) answer(found);
    });
    return () => void child.kill("SIGKILL");
  } catch {
    return undefined; // The process may not start another, or has no file descriptor left.
  }
}
