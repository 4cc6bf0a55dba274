// The live page of a sequencer. It builds on common.js.
"use strict";

const ENDED_SHOWN_MS = 10000;

const refusedIn = ({ refused }) => sum(Object.values(refused));

/** One data point for all charts. */
function measure(before, now) {
  const moment = { open: now.gauges.open, invalid: now.gauges.invalid };
  const seconds = before ? (now.uptime_ms - before.uptime_ms) / 1000 : 0;
  // A restart resets the counters.
  if (seconds <= 0) return moment;
  const [counters, earlier] = [now.counters, before.counters];
  const committed = counters.committed - earlier.committed;
  const { commit_us: commit, sync_us: sync } = now.histograms;
  const { commit_us: commitBefore, sync_us: syncBefore } = before.histograms;
  const groups = countOf(sync) - countOf(syncBefore);
  return {
    ...moment,
    committed: committed / seconds,
    refused: (refusedIn(counters) - refusedIn(earlier)) / seconds,
    conflicts: (counters.refused.conflict - earlier.refused.conflict) / seconds,
    commit50: percentile(commitBefore, commit, 0.5),
    commit99: percentile(commitBefore, commit, 0.99),
    commit999: percentile(commitBefore, commit, 0.999),
    sync50: percentile(syncBefore, sync, 0.5),
    sync99: percentile(syncBefore, sync, 0.99),
    ...saturation(before, now),
    grouped: groups > 0 && committed > 0 ? committed / groups : null,
  };
}

// ---- Charts ----

/** Each line has a label, the key of its value in a data point, and a colour. */
const CHARTS = [
  { title: "Transactions", format: perSecond, lines: [["committed", "committed", "good"], ["refused", "refused", "bad"]] },
  {
    title: "Commit latency", format: duration, isLog: true,
    lines: [["p50", "commit50", "low"], ["p99", "commit99", "middle"], ["p99.9", "commit999", "high"]],
  },
  { title: "Conflicts", format: perSecond, lines: [["refused for a conflict", "conflicts", "bad"]] },
  { title: "Sync to disk", format: duration, isLog: true, lines: [["p50", "sync50", "low"], ["p99", "sync99", "middle"]] },
  { title: "Commits per sync", format: short, lines: [["mean", "grouped", "good"]] },
  { title: "Open and invalid transactions", format: short, lines: [["open", "open", "good"], ["invalid", "invalid", "bad"]] },
  SATURATION_CHART,
];

// ---- Tables ----

const TRANSACTIONS = {
  key: ({ tx_str }) => tx_str,
  texts: ({ tx_str, label, age_ms, remaining_ms }) => [
    span(age_ms), label || "–", tx_str, remaining_ms === null ? "no limit" : span(remaining_ms),
  ],
  finish(row, transaction) {
    const button = document.createElement("button");
    button.textContent = "Invalidate";
    button.setAttribute("aria-label", `Invalidate transaction ${transaction.tx_str} of ${escaped(transaction.label || "no label")}`);
    button.addEventListener("click", () => askToInvalidate(transaction));
    row.cells[4].append(button);
  },
};

const CONFLICTS = {
  key: ({ change_id }) => change_id,
  texts: ({ change_id, conflicts, overestimate, label }) => [change_id, label || "–", atMost(conflicts, overestimate)],
};

const STORES = {
  key: ({ name }) => name,
  texts: ({ name, uncleaned_ms }) => [name, uncleaned_ms > 0 ? span(uncleaned_ms) : "–"],
};

const HOLDERS = {
  key: ({ feed, name, place }) => `${feed} ${name ?? place}`,
  texts: ({ name, feed, bytes, lag_ms, ...rest }) => [name ?? "–", feed, holderState(rest), bytesText(bytes), lag_ms > 0 ? span(lag_ms) : "–"],
};

function holderState({ kind, replicas, absent_replicas, repaired_to, released, alarms }) {
  if (repaired_to !== null) return `in repair, at commit ${repaired_to} of ${released}`;
  if (absent_replicas > 0) return `${absent_replicas} of ${replicas} replicas absent`;
  return alarms.includes("tail_half_full") ? "store, fills the tail" : kind;
}

// ---- Invalidating a transaction ----

let toInvalidate = null;

function askToInvalidate(transaction) {
  toInvalidate = transaction;
  setText(byId("abort-label"), transaction.label || "–");
  setText(byId("abort-tx"), transaction.tx_str);
  setText(byId("abort-error"), "");
  byId("abort").showModal();
}

/** The token is kept only in its input field, for the next use. */
async function invalidate(event) {
  event.preventDefault();
  const transaction = toInvalidate;
  const token = byId("abort").querySelector("input").value;
  const headers = { "x-seriatim": "1", ...(token && { authorization: `Bearer ${token}` }) };
  try {
    const { status } = await ask(`/transactions/${transaction.tx_str}/invalidate`, { method: "POST", headers });
    byId("abort").close();
    setText(byId("ended"), `${transaction.label || transaction.tx_str} is ${status}`);
    setTimeout(() => setText(byId("ended"), ""), ENDED_SHOWN_MS);
  } catch (error) {
    setText(byId("abort-error"), error.message);
  }
}

// ---- The page ----

/** The stores that have been uncleaned longest, and the remedy for the first while that is an alarm. */
function showCleaning({ cleaning, cluster, alarms }) {
  const follows = cluster && !cluster.leads;
  const held = (name, ms) => (ms > 0 ? `${name} bound held for ${span(ms)}` : `${name} bound not held`);
  const bounds = `${held("clean", cleaning.clean_bound_held_ms)}, ${held("visibility", cleaning.visibility_bound_held_ms)}`;
  setText(byId("bounds"), follows ? "" : bounds);
  const none = follows ? "Only the leader reports on cleaning." : "No store is registered: no invalid transaction is forgotten.";
  showList(byId("cleaning"), cleaning.stores, STORES, none);
  const slowest = alarms.some(({ name }) => name === "store_not_cleaned") && cleaning.stores[0];
  setText(byId("remedy"), slowest ? `${slowest.name}: ${slowest.next}` : "");
}

/** The holders that cause an alarm, then those that hold most. */
function showFeeds(feeds) {
  byId("feeds").hidden = feeds.length === 0;
  if (feeds.length === 0) return;
  const fullest = Math.max(...feeds.map(({ used_bytes, bytes_max }) => used_bytes / bytes_max));
  const kept = bytesText(sum(feeds.map(({ tail_bytes }) => tail_bytes)));
  const staged = sum(feeds.map(({ staged_bytes }) => staged_bytes));
  const share = staged > 0 ? ` (${bytesText(staged)} for open transactions)` : "";
  const onDisk = sum(feeds.map(({ history_bytes }) => history_bytes));
  const history = onDisk > 0 ? `, history ${bytesText(onDisk)}` : "";
  setText(byId("tails"), `${kept} kept${share}, fullest tail at ${Math.floor(fullest * 100)} %${history}`);
  const holders = feeds.flatMap(({ id, holders }) => holders.map((holder, place) => ({ ...holder, feed: id, place })));
  holders.sort((one, other) => other.alarms.length - one.alarms.length || other.bytes - one.bytes);
  showList(byId("feeds"), holders, HOLDERS, "No feed has a holder.");
}

/** Shows the open transactions, or why they are unavailable. Only the leader lists them. */
async function showTransactions(cluster) {
  const show = (transactions, none) => showList(byId("transactions"), transactions, TRANSACTIONS, none);
  if (cluster && !cluster.leads) return show([], "Only the leader lists open transactions.");
  try {
    const { transactions } = await ask("/transactions", withToken(adminToken));
    show(transactions, "No transaction is open.");
  } catch (error) {
    show([], `Unavailable: ${error.message}.`);
  }
}

async function showConflicts() {
  const { change_ids } = await ask("/conflicts", withToken(adminToken));
  showList(byId("conflicts"), change_ids, CONFLICTS, "No recent conflicts.");
}

/** `/status` does not have these two metrics. */
async function showQueues() {
  const page = await (await fetch("/metrics", { cache: "no-store", signal: AbortSignal.timeout(ANSWER_MAX_MS) })).text();
  for (const [id, name] of [["waiting-begins", "seriatim_waiting_begins"], ["queued-begins", "seriatim_queued_begins_total"]]) {
    const value = page.match(new RegExp(`^${name} (\\d+)$`, "m"))?.[1];
    setText(byId(id), value ? Number(value).toLocaleString("en") : "–");
  }
}

async function show(status) {
  setText(byId("role"), status.cluster ? roleIn(status.cluster) : "standalone server");
  showCluster(status.cluster);
  showFeeds(status.feeds);
  showCleaning(status);
  byId("abort-token").hidden = !status.asks_for_tokens;
  await Promise.allSettled([showTransactions(status.cluster), showConflicts(), showQueues()]);
}

byId("abort").querySelector("form").addEventListener("submit", invalidate);
byId("abort-keep").addEventListener("click", () => byId("abort").close());
start({ charts: CHARTS, measure, show });
