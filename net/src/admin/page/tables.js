// The live page of a table server. It builds on common.js.
"use strict";

const latency = (title, kind) => ({
  title, format: duration, isLog: true, lines: [["p50", `${kind}50`, "low"], ["p99", `${kind}99`, "middle"]],
});

const CHARTS = [
  {
    title: "Transactions", format: perSecond,
    lines: [["committed", "committed", "good"], ["conflicts", "conflicts", "middle"], ["other failures", "failed", "bad"]],
  },
  latency("Commit latency", "commit"),
  latency("Read latency", "get"),
  { title: "Commits per round trip", format: short, lines: [["mean", "batched", "good"]] },
  { title: "Open transactions and requests", format: short, lines: [["transactions", "open", "good"], ["requests", "pending", "middle"]] },
  { title: "Their memory", format: (bytes) => (bytes === null ? "–" : bytesText(bytes)), lines: [["buffered", "buffered", "good"]] },
];

const MEANINGS = {
  again: "at a limit, or no outcome yet; the client asks again",
  conflict: "another transaction was first",
  feed: "the feed does not go on from a position",
  invalid: "over a limit, or the wrong kind of table",
  lost: "ended by a timeout, a lost connection or a failover",
  store: "a store has failed",
  unavailable: "the sequencer or this server could not take it",
  unknown: "the sequencer no longer has the outcome",
};

/** One data point for all charts, and for the table of requests. */
function measure(before, now) {
  const { open_transactions: open, pending_requests: pending, buffered_bytes: buffered } = now.gauges;
  const moment = { open, pending, buffered };
  const seconds = before ? (now.uptime_ms - before.uptime_ms) / 1000 : 0;
  // A restart resets the counters.
  if (seconds <= 0) return moment;
  const rate = (count) => (count(now) - count(before)) / seconds;
  for (const [kind, times] of Object.entries(now.histograms.request_us)) {
    moment[`${kind}Rate`] = rate(({ histograms }) => countOf(histograms.request_us[kind]));
    for (const rank of [50, 99]) moment[kind + rank] = percentile(before.histograms.request_us[kind], times, rank / 100);
  }
  const batches = rate(({ histograms }) => countOf(histograms.batch_commits));
  return {
    ...moment,
    committed: rate(({ counters }) => counters.committed_transactions),
    conflicts: rate(({ counters }) => counters.failed_requests.conflict),
    failed: rate(({ counters }) => sum(Object.values(counters.failed_requests)) - counters.failed_requests.conflict),
    batched: batches > 0 ? rate(({ histograms }) => histograms.batch_commits.sum) / batches : null,
  };
}

function show({ counters, histograms }, moment) {
  const fill = (id, byKind, texts) => fillTable(byId(id), Object.entries(byKind), { key: ([kind]) => kind, texts });
  fill("requests", histograms.request_us, ([kind, times]) => [
    kind, perSecond(moment[`${kind}Rate`] ?? null), duration(moment[`${kind}99`] ?? null), countOf(times).toLocaleString("en"),
  ]);
  fill("failures", counters.failed_requests, ([kind, count]) => [kind, MEANINGS[kind] ?? "", count.toLocaleString("en")]);
}

start({ charts: CHARTS, measure, show });
