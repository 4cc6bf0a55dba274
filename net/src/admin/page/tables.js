// The live page of a table server. It builds on common.js.
"use strict";

const latency = (title, kind) => ({
  title, format: duration, isLog: true, lines: [["p50", `${kind}50`, "low"], ["p99", `${kind}99`, "middle"]],
});

/** Has a format show a dash for a value that is not known. */
const orDash = (format) => (value) => (value === null ? "–" : format(value));
const whole = orDash((number) => number.toLocaleString("en"));
/** A time in the past, in its largest unit only. */
const ago = (ms) => `${span(ms).split(" ", 2).join(" ")} ago`;
const lag = orDash((ms) => (ms > 0 ? span(ms) : "none"));

/** Only a sequencer in the server's own process has this chart. */
const SYNC_CHART = latency("Sync to disk", "sync");

const CHARTS = [
  {
    title: "Transactions", format: perSecond,
    lines: [["committed", "committed", "good"], ["conflicts", "conflicts", "middle"], ["other failures", "failed", "bad"]],
  },
  latency("Commit latency", "commit"),
  latency("Read latency", "get"),
  ...[
    SYNC_CHART,
    { title: "Commits per round trip", format: short, lines: [["mean", "batched", "good"]] },
    { title: "In progress", format: short, lines: [["transactions", "open", "good"], ["requests", "pending", "middle"]] },
    SATURATION_CHART,
    { title: "Buffered memory", format: orDash(bytesText), lines: [["transactions and requests", "buffered", "good"]] },
  ].map((chart) => Object.assign(chart, { place: "more-charts" })),
];

const MEANINGS = {
  again: "at a limit, or no outcome yet; the client asks again",
  conflict: "another transaction was first",
  feed: "the feed does not go on from a position",
  forbidden: "the token lacks the right",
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
  const [syncsBefore, syncs] = [before, now].map(({ sequencer }) => sequencer?.histograms.sync_us);
  if (syncsBefore && syncs) for (const rank of [50, 99]) moment[`sync${rank}`] = percentile(syncsBefore, syncs, rank / 100);
  const batches = rate(({ histograms }) => countOf(histograms.batch_commits));
  return {
    ...moment,
    committed: rate(({ counters }) => counters.committed_transactions),
    conflicts: rate(({ counters }) => counters.failed_requests.conflict),
    failed: rate(({ counters }) => sum(Object.values(counters.failed_requests)) - counters.failed_requests.conflict),
    ...saturation(before, now),
    batched: batches > 0 ? rate(({ histograms }) => histograms.batch_commits.sum) / batches : null,
  };
}

// ---- The database ----

const STORES = {
  rowsMax: Infinity,
  key: ({ name }) => name,
  texts: (store) => [store.name, storeState(store), whole(store.position), lag(store.lag_ms)],
  mark: ({ problem }) => (problem === null ? "" : "trouble"),
};

/** @param {{state: string, absent_replicas: number}} store */
function storeState({ state, absent_replicas: absent }) {
  if (state === "lost") return "has lost data";
  return state === "ok" && absent > 0 ? `${absent} ${absent === 1 ? "replica" : "replicas"} absent` : state;
}

function showDatabase({ database, sequencer, alarms }) {
  const { stores, last_commit: lastCommit, last_backup_age_ms: backupAge } = database;
  setText(byId("backup"), backupAge === null ? "none yet" : `${span(backupAge)} ago`);
  byId("backup").classList.toggle("trouble", alarms.some(({ name }) => name === "backup_old"));
  const history = sum((sequencer?.feeds ?? []).map(({ history_bytes }) => history_bytes));
  const facts = [lastCommit !== null && `last commit ${whole(lastCommit)}`, history > 0 && `history ${bytesText(history)}`];
  setText(byId("feed"), facts.filter(Boolean).join(", "));
  showList(byId("stores"), stores, STORES, "No positions are known yet.");
  const problems = stores.filter(({ problem }) => problem !== null).map(({ problem }) => escaped(problem));
  const list = byId("store-problems");
  // An unchanged text stays selected while the operator copies its command.
  if (list.textContent === problems.join("")) return;
  list.replaceChildren(...problems.map((textContent) => Object.assign(document.createElement("li"), { textContent })));
}

// ---- What only admins see ----

const SIGNS = { counted: "", estimated: "≈ ", at_least: "≥ " };
/** An estimate has no more than two significant digits. */
const ROUGH = new Intl.NumberFormat("en", { maximumSignificantDigits: 2 });
/** A number of rows, or a dash until the rows have been measured. */
const rowsText = (rows, accuracy) => (rows === null ? "–" : SIGNS[accuracy] + (accuracy === "estimated" ? ROUGH.format(rows) : whole(rows)));

const TABLES = {
  rowsMax: Infinity,
  key: ({ name }) => name,
  texts({ name, counters, time_to_live_ms: lifetime, rows, bytes, accuracy, age_ms: age }) {
    const holds = counters ? "counters" : lifetime === null ? "values" : `for ${span(lifetime)}`;
    if (accuracy === null) return [name, holds, "–", "–", "not yet"];
    return [name, holds, rowsText(rows, accuracy), SIGNS[accuracy] + bytesText(bytes), age < 5000 ? "just now" : ago(age)];
  },
};

const WAITS = { client: "its client", queue: "a hot key", request: "a reply", commit: "its commit" };

const TRANSACTIONS = {
  rowsMax: Infinity,
  key: ({ place }) => place,
  texts: ({ label, token, waits_for: waitsFor, age_ms: age, ended_ms_ago: ended }) => [
    label ?? "–", token ?? "–", ended === null ? WAITS[waitsFor] : `ended ${ago(ended)}`, span(age),
  ],
  mark: ({ isSlow, ended_ms_ago: ended }) => (ended !== null ? "faint" : isSlow ? "trouble" : ""),
};

const KEYS = {
  rowsMax: Infinity,
  key: ({ place }) => place,
  texts: ({ key, is_range: isRange, table, winner, conflicts, overestimate }) => [
    isRange ? `range ${key}…` : key, table, winner ?? "–", atMost(conflicts, overestimate),
  ],
};

const CONSUMERS = {
  rowsMax: Infinity,
  key: ({ name }) => name,
  texts: ({ name, position, dropped, lag_bytes: bytes, lag_ms: ms }) => [
    name, whole(position), dropped ? "–" : bytesText(bytes), dropped ? "dropped" : lag(ms),
  ],
  mark: ({ dropped }) => (dropped ? "trouble" : ""),
};

const QUEUES = {
  rowsMax: Infinity,
  key: ({ name }) => name,
  texts: (queue) => [
    queue.name, rowsText(queue.jobs, queue.jobs_accuracy), lag(queue.oldest_due_ms), whole(queue.failed_attempts),
    rowsText(queue.failed_jobs, queue.failed_jobs_accuracy),
  ],
  mark: ({ failed_jobs: failed }) => (failed > 0 ? "trouble" : ""),
};

/** Gives each item its place as a key, for a list whose items have no identity. */
const numbered = (items) => items.map((item, place) => ({ ...item, place }));

/** The tables, the largest first. */
function showTables({ tables, table_count: count, tables_problem: problem }) {
  const sorted = tables.toSorted((one, other) => (other.bytes ?? -1) - (one.bytes ?? -1));
  const none = count === 0 ? "No tables yet. Try: seriatim tables put greetings hello world" : "Measuring …";
  showList(byId("sizes"), sorted, TABLES, problem === null ? none : "");
  const isRough = tables.some(({ accuracy }) => accuracy === "estimated");
  const isPartial = count > tables.length || tables.some(({ accuracy }) => accuracy === null || accuracy === "at_least");
  const total = SIGNS[isPartial ? "at_least" : isRough ? "estimated" : "counted"] + bytesText(sum(tables.map(({ bytes }) => bytes ?? 0)));
  const listed = count > tables.length ? `the first ${whole(tables.length)} of ${whole(count)}` : whole(count);
  // A narrow window has no column for the ages.
  const oldest = Math.max(0, ...tables.map(({ age_ms }) => age_ms ?? 0));
  const age = oldest >= 60000 ? `, measured up to ${ago(oldest)}` : "";
  setText(byId("totals"), count > 0 ? `${total} in ${listed} ${count === 1 ? "table" : "tables"}${age}` : "");
  const hint = isRough ? "Sizes count keys and values. ≈ marks an estimate from a sample." : "Sizes count keys and values.";
  setText(byId("sizes-hint"), problem === null ? hint : `Cannot measure: ${problem}`);
  byId("sizes-hint").classList.toggle("trouble", problem !== null);
}

/** The slow transactions, open or ended, come before the other open ones. */
function showTransactions({ open_transactions: open, ended_slow_transactions: ended, slow_after_ms: limit }, status) {
  const marked = open.map((one) => ({ ...one, isSlow: limit !== null && one.age_ms >= limit }));
  const [slow, quick] = [true, false].map((wanted) => marked.filter(({ isSlow }) => isSlow === wanted));
  showList(byId("open"), numbered([...slow, ...ended, ...quick]), TRANSACTIONS, "No transaction is open.");
  byId("open").classList.toggle("without-tokens", !status.asks_for_tokens);
  const slowCount = limit === null ? "" : `, ${whole(status.counters.slow_transactions)} slow since the start`;
  // The gauge lacks the transactions whose first request has no reply yet, and has those that an operator has ended.
  const openCount = open.length < ROWS_MAX ? open.length : Math.max(status.gauges.open_transactions, open.length);
  setText(byId("open-count"), `${whole(openCount)} open${slowCount}`);
  const stuck = slow.find(({ tx }) => tx !== null);
  const usual = limit === null ? "The oldest are listed." : `The oldest are listed. Slow means open for ${span(limit)}.`;
  setText(byId("open-hint"), stuck ? `To end the oldest: seriatim tx invalidate ${stuck.tx} --yes` : usual);
}

function showQueues({ queues, queue_count: count }) {
  showList(byId("queues"), queues, QUEUES, "No queue has jobs or workers.");
  setText(byId("queue-count"), count > queues.length ? `${queues.length} of ${whole(count)}` : "");
  const hasFailedJobs = queues.some(({ failed_jobs: failed }) => failed > 0);
  const usual = "Failed attempts count since this server's start.";
  setText(byId("queues-hint"), hasFailedJobs ? "To see the errors: seriatim tables jobs failed QUEUE" : usual);
}

function showDetails(details, status) {
  showQueues(details);
  showTables(details);
  showTransactions(details, status);
  showList(byId("keys"), numbered(details.contended_keys), KEYS, "No recent conflicts.");
  showList(byId("consumers"), details.consumers, CONSUMERS, "No consumer of the change feed is registered.");
  const [listed, all] = [details.consumers.length, status.database.consumers];
  setText(byId("consumer-count"), all > listed ? `the ${listed} of ${whole(all)} that lag most` : "of the change feed");
}

// ---- The page ----

function showRequests({ counters, histograms }, moment) {
  const fill = (id, byKind, texts) => fillTable(byId(id), Object.entries(byKind), { key: ([kind]) => kind, texts });
  fill("requests", histograms.request_us, ([kind, times]) => [
    kind, perSecond(moment[`${kind}Rate`] ?? null), duration(moment[`${kind}99`] ?? null), whole(countOf(times)),
  ]);
  fill("failures", counters.failed_requests, ([kind, count]) => [kind, MEANINGS[kind] ?? "", whole(count)]);
}

async function show(status, moment) {
  const cluster = status.sequencer?.cluster;
  setText(byId("role"), cluster ? roleIn(cluster) : "table server");
  charts.find(({ description }) => description === SYNC_CHART).figure.hidden = !status.sequencer;
  showCluster(cluster);
  showDatabase(status);
  showRequests(status, moment);
  // Asking has the server measure its tables, which a tab in the background does not need.
  if (status.access !== "admin" || document.hidden) return;
  const details = await ask("/details", withToken(adminToken)).catch(() => null);
  if (details) showDetails(details, status);
}

start({ charts: CHARTS, measure, show });
