// bench SIDE ADDRESS CALLERS WARMUP_SECS SECS: the throughput and latency of one durable write per call.

import { randomBytes } from "node:crypto";
import { createHistogram, performance } from "node:perf_hooks";
import { connect } from "../../../clients/node/src/index.js";

interface Side {
  /** The operation of one more caller. */
  caller(): (key: string) => Promise<unknown>;
  close(): Promise<void>;
}

async function open(side: string, address: string): Promise<Side> {
  if (side === "redis") {
    // One connection, as node-redis advises: it pipelines the commands of one turn of the event loop.
    const { createClient } = await import("redis");
    const redis = await createClient({ url: `redis://${address}`, socket: { reconnectStrategy: false } }).connect();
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
  if (!["run", "chain", "redis"].includes(name) || !(callers >= 1 && warmupSecs >= 0 && secs > 0)) {
    throw new Error("usage: bench run|chain|redis ADDRESS CALLERS WARMUP_SECS SECS");
  }
  const side = await open(name, address);
  const nanoseconds = createHistogram();
  const prefix = randomBytes(3).toString("hex");
  let counter = 1e9; // Ten digits, which with the prefix make 16 bytes.
  const from = performance.now() + 1000 * warmupSecs;
  const until = from + 1000 * secs;
  const loop = async (): Promise<void> => {
    const operation = side.caller();
    for (let start = performance.now(); start < until; ) {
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
