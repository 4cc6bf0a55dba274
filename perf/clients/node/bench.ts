// bench SIDE ADDRESS CALLERS WARMUP_SECS SECS: the throughput and latency of one durable write or transfer per call.

import { randomBytes } from "node:crypto";
import { createHistogram, performance } from "node:perf_hooks";
import { connect, openTables } from "../../../clients/node/src/index.js";

const SIDES = ["run", "chain", "redis", "transfer", "watch"];
const ACCOUNTS = 100_000;

interface Side {
  /** The operation of one more caller. */
  caller(): (key: string) => Promise<unknown>;
  close(): Promise<void>;
}

function twoAccounts(): [string, string] {
  const payer = Math.floor(Math.random() * ACCOUNTS);
  const payee = (payer + 1 + Math.floor(Math.random() * (ACCOUNTS - 1))) % ACCOUNTS;
  return [`account:${payer}`, `account:${payee}`];
}

async function openTransfer(address: string): Promise<Side> {
  const db = await openTables(address, { label: "bench" });
  const transfer = () => {
    const [payer, payee] = twoAccounts();
    return db.run(async (tx) => {
      const [has, gets] = await tx.getMany("accounts", [payer, payee]);
      tx.put("accounts", payer, String(Number(has ?? 0) - 1));
      tx.put("accounts", payee, String(Number(gets ?? 0) + 1));
    });
  };
  return { caller: () => transfer, close: () => db.close() };
}

async function connectRedis(address: string) {
  const { createClient } = await import("redis");
  return createClient({ url: `redis://${address}`, socket: { reconnectStrategy: false } }).connect();
}

/** A WATCH belongs to its connection, so each caller has one. A transfer takes two round trips. */
async function openWatch(address: string, callers: number): Promise<Side> {
  const { WatchError } = await import("redis");
  const all = await Promise.all(Array.from({ length: callers }, () => connectRedis(address)));
  let taken = 0;
  return {
    caller() {
      const redis = all[taken++] as (typeof all)[number];
      return async () => {
        const [payer, payee] = twoAccounts();
        for (;;) {
          const [, [has, gets]] = await Promise.all([redis.watch([payer, payee]), redis.mGet([payer, payee])]);
          const pairs = [payer, String(Number(has ?? 0) - 1), payee, String(Number(gets ?? 0) + 1)];
          try {
            return await redis.multi().mSet(pairs).exec();
          } catch (error) {
            if (!(error instanceof WatchError)) throw error;
          }
        }
      };
    },
    close: async () => void (await Promise.all(all.map((redis) => redis.close()))),
  };
}

async function open(side: string, address: string, callers: number): Promise<Side> {
  if (side === "transfer") return openTransfer(address);
  if (side === "watch") return openWatch(address, callers);
  if (side === "redis") {
    // One connection, as node-redis advises: it pipelines the commands of one turn of the event loop.
    const redis = await connectRedis(address);
    return { caller: () => (key) => redis.set(key, "1"), close: () => redis.close() };
  }
  const client = await connect(address, { label: "bench" });
  if (side === "run") return { caller: () => (key) => client.run((tx) => tx.write(key)), close: () => client.close() };
  const scope: AsyncDisposable[] = [];
  return {
    caller() {
      const chain = client.chain();
      scope.push(chain);
      return (key) => chain.run((tx) => tx.write(key));
    },
    async close() {
      await Promise.all(scope.map((chain) => chain[Symbol.asyncDispose]()));
      await client.close();
    },
  };
}

async function main(): Promise<void> {
  const [name = "", address = "", ...numbers] = process.argv.slice(2);
  const [callers = 0, warmupSecs = 0, secs = 0] = numbers.map(Number);
  if (!SIDES.includes(name) || !(callers >= 1 && warmupSecs >= 0 && secs > 0)) {
    throw new Error(`usage: bench ${SIDES.join("|")} ADDRESS CALLERS WARMUP_SECS SECS`);
  }
  const side = await open(name, address, callers);
  const nanoseconds = createHistogram();
  const prefix = randomBytes(3).toString("hex");
  let counter = 1e9; // Ten digits, which with the prefix make 16 bytes.
  const from = performance.now() + 1000 * warmupSecs;
  const until = from + 1000 * secs;
  const loop = async (): Promise<void> => {
    const operation = side.caller();
    for (let start = performance.now(); start < until;) {
      await operation(prefix + counter++);
      const end = performance.now();
      if (end >= from && end < until) nanoseconds.record(Math.ceil((end - start) * 1e6));
      start = end;
    }
  };
  await Promise.all(Array.from({ length: callers }, loop));
  await side.close();
  const micros = (percentile: number) => Math.round(nanoseconds.percentile(percentile) / 1000);
  console.log(JSON.stringify({ per_second: Math.round(nanoseconds.count / secs), p50_us: micros(50), p99_us: micros(99) }));
}

main().catch((error: unknown) => {
  console.error(error);
  process.exit(1);
});
