// The live page: polls the server once a second. Text from the server is never inserted as HTML.
"use strict";

const WINDOW_S = 300;
const POLL_MS = 1000;
const ANSWER_MAX_MS = 5000;
const ENDED_SHOWN_MS = 10000;
const ROWS_MAX = 10;

const byId = (id) => document.getElementById(id);

// ---- Number formats ----

/** Three digits at most: 0.4, 12, 98.2k, 1.02M. */
function short(value) {
  if (value === null) return "–";
  if (value < 9.95 && !Number.isInteger(value)) return value < 0.1 ? "<0.1" : value.toFixed(1);
  const [size, suffix] = [[1e9, "G"], [1e6, "M"], [1e3, "k"]].find(([size]) => value >= size * 0.9995) ?? [1, ""];
  return suffix ? (value / size).toPrecision(3) + suffix : String(Math.round(value));
}

const perSecond = (value) => (value === null ? "–" : `${short(value)}/s`);

/** Two digits: percentiles from histogram buckets are no more accurate than that. */
function duration(us) {
  if (us === null) return "–";
  const [size, unit] = [[1e6, "s"], [1e3, "ms"]].find(([size]) => us >= size * 0.995) ?? [1, "µs"];
  const value = us / size;
  return `${value < 9.95 && unit !== "µs" ? value.toFixed(1) : Math.round(Number(value.toPrecision(2)))} ${unit}`;
}

/** Bytes, in binary units as the limits are. */
function bytesText(bytes) {
  const [unit, name] = [[2 ** 30, "GiB"], [2 ** 20, "MiB"], [2 ** 10, "KiB"]].find(([unit]) => bytes >= unit) ?? [1, "B"];
  return `${unit > 1 && bytes < 9.95 * unit ? (bytes / unit).toFixed(1) : Math.round(bytes / unit)} ${name}`;
}

/** A duration in its two largest units. */
function span(ms) {
  if (ms < 9950) return `${(ms / 1000).toFixed(1)} s`;
  const seconds = Math.floor(ms / 1000);
  const [days, hours, minutes] = [Math.floor(seconds / 86400), Math.floor(seconds / 3600) % 24, Math.floor(seconds / 60) % 60];
  if (days > 0) return `${days} d ${hours} h`;
  if (hours > 0) return `${hours} h ${minutes} min`;
  return minutes > 0 ? `${minutes} min ${seconds % 60} s` : `${seconds} s`;
}

const timeOfDay = (seconds) => new Date(seconds * 1000).toTimeString().slice(0, 8);

// ---- Rates and percentiles between two responses ----

/** A percentile of the samples recorded between two responses, or null if there were none. */
function percentile(before, now, share) {
  const counts = now.buckets.map(([, count], bucket) => count - before.buckets[bucket][1]);
  let rank = share * sum(counts);
  if (rank === 0) return null;
  let least = 0;
  for (const [bucket, count] of counts.entries()) {
    const greatest = now.buckets[bucket][0] ?? least;
    if (rank <= count) return least + ((greatest - least) * rank) / count;
    rank -= count;
    least = greatest;
  }
  return least;
}

const sum = (values) => values.reduce((total, value) => total + value, 0);
const countOf = (histogram) => sum(histogram.buckets.map(([, count]) => count));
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
];

const colour = (name) => getComputedStyle(document.documentElement).getPropertyValue(`--${name}`).trim();

/** The next of 1, 2, 5, 10, 20 … in the given direction: an axis that seldom changes. */
function round125(value, up) {
  const size = 10 ** Math.floor(Math.log10(value));
  const steps = [1, 2, 5, 10].map((step) => step * size);
  return up ? steps.find((step) => step >= value * 0.999) : steps.findLast((step) => step <= value * 1.001);
}

function logRange(_plot, least, greatest) {
  if (!(least > 0)) return [100, 10000];
  const range = [round125(least, false), round125(greatest, true)];
  return range[1] / range[0] < 4 ? [range[0], range[0] * 10] : range;
}

const linearRange = (_plot, _least, greatest) => [0, greatest > 4 ? round125(greatest, true) : 4];

/** 1, 2, 5, 10 …, or over a wide range 1, 10, 100 … */
function logSplits(_plot, _axis, least, greatest) {
  const isWide = greatest / least > 20;
  const next = (split) => (isWide ? split * 10 : round125(split * 1.1, true));
  const splits = [];
  let split = isWide ? 10 ** Math.ceil(Math.log10(least) - 0.001) : least;
  for (; split <= greatest * 1.001; split = next(split)) splits.push(split);
  return splits;
}

/** Indexes of isolated values, which a line would not show. */
function lonely(plot, series, shown) {
  if (shown) return null;
  const values = plot.data[series];
  const isLonely = (index) => values[index] != null && values[index - 1] == null && values[index + 1] == null;
  return [...values.keys()].filter(isLonely);
}

function axes({ format, isLog }) {
  const look = {
    stroke: () => colour("faint"), font: "12px system-ui, sans-serif",
    grid: { stroke: () => colour("grid"), width: 1 }, ticks: { show: false },
  };
  // A label near an edge would be cut off.
  const fits = ({ min, max }, split) => split > min + 20 && split < max - 12;
  const minutes = ({ scales }, splits) => splits.map((split) => (fits(scales.x, split) ? timeOfDay(split).slice(0, 5) : ""));
  // "2.50k/s" is "2.5k" here, and "100" stays what it is.
  const bare = (text) => text.replace("/s", "").replace(/(\.\d*?)0+(?=\D*$)/, (_, kept) => (kept === "." ? "" : kept));
  const labels = (_plot, splits) => splits.map((split) => bare(format(split)));
  return [
    { ...look, size: 22, space: 44, incrs: [60, 120], values: minutes },
    { ...look, size: 52, space: 26, values: labels, ...(isLog && { splits: logSplits, filter: (_plot, splits) => splits }) },
  ];
}

class Chart {
  constructor(description) {
    const figure = byId("chart").content.cloneNode(true).firstElementChild;
    figure.querySelector("h2").textContent = description.title;
    this.place = figure.querySelector(".plot");
    this.place.setAttribute("aria-label", `${description.title} over the last five minutes`);
    this.time = figure.querySelector("time");
    this.description = description;
    this.values = description.lines.map(([name, , tint]) => this.addValue(figure.querySelector("dl"), name, tint));
    byId("charts").append(figure);
    this.plot = new uPlot(this.options(), this.columns([]), this.place);
    new ResizeObserver(() => this.plot.setSize(this.size())).observe(this.place);
  }

  addValue(list, name, tint) {
    const [pair, term, value] = ["div", "dt", "dd"].map((tag) => document.createElement(tag));
    pair.style.setProperty("--tint", `var(--${tint})`);
    term.textContent = name;
    value.textContent = "–";
    pair.append(term, value);
    list.append(pair);
    return value;
  }

  size() {
    return { width: this.place.clientWidth, height: this.place.clientHeight };
  }

  options() {
    const line = ([name, , tint]) => ({
      label: name, stroke: () => colour(tint), width: 1.5, points: { show: false, size: 3, filter: lonely },
    });
    const { lines, isLog } = this.description;
    return {
      ...this.size(),
      padding: [8, 8, 0, 0],
      legend: { show: false },
      cursor: { y: false, drag: { x: false, y: false }, points: { size: 5 }, sync: { key: "time" } },
      scales: { x: { time: true }, y: isLog ? { distr: 3, range: logRange } : { range: linearRange } },
      series: [{}, ...lines.map(line)],
      axes: axes(this.description),
      hooks: { setCursor: [() => this.showValues()] },
    };
  }

  columns(moments) {
    const lines = this.description.lines.map(([, key]) => moments.map((moment) => moment[key] ?? null));
    return [moments.map((moment) => moment.at), ...lines];
  }

  show(moments, now) {
    this.plot.batch(() => {
      this.plot.setData(this.columns(moments), false);
      this.plot.setScale("x", { min: now - WINDOW_S, max: now });
    });
    this.showValues();
  }

  /** The values as text: those under the pointer, else the newest. */
  showValues() {
    if (!this.plot) return;
    const [times, ...lines] = this.plot.data;
    const pointed = this.plot.cursor.idx;
    const index = pointed ?? times.length - 1;
    this.time.textContent = pointed == null ? "" : timeOfDay(times[pointed]);
    this.values.forEach((value, line) => (value.textContent = this.description.format(lines[line][index] ?? null)));
  }
}

// ---- Tables ----

/** Control, bidi and invisible characters: those of `needs_escape` in core/types/src/text.rs. */
const NEEDS_ESCAPE = /[\p{Cc}\u061c\u200b\u200e\u200f\u2028-\u202e\u2060-\u2064\u2066-\u206f\ufeff\u{e0000}-\u{e007f}]/gu;
const escaped = (text) => String(text).replace(NEEDS_ESCAPE, (found) => `\\u{${found.codePointAt(0).toString(16)}}`);

const setText = (element, text) => {
  const shown = escaped(text);
  if (element.textContent !== shown) element.textContent = shown;
};

/** An empty row whose cells have the classes of their column headers. */
function emptyRow(section) {
  const row = document.createElement("tr");
  for (const head of section.querySelectorAll("th")) row.insertCell().className = head.className;
  return row;
}

/**
 * Shows one row per item: `key` identifies an item, `texts` fills its first cells, `finish` completes a new row.
 * Row elements are reused, so that a focused button keeps the focus.
 */
function fillTable(section, items, { key, texts, finish = () => {} }) {
  const body = section.querySelector("tbody");
  const known = new Map([...body.rows].map((row) => [row.dataset.key, row]));
  const rows = items.map((item) => {
    const row = known.get(String(key(item))) ?? emptyRow(section);
    if (!row.dataset.key) finish(row, item);
    row.dataset.key = key(item);
    texts(item).forEach((text, cell) => {
      setText(row.cells[cell], text);
      row.cells[cell].title = escaped(text);
    });
    return row;
  });
  for (const row of [...body.rows].filter((row) => !rows.includes(row))) {
    if (row.contains(document.activeElement)) section.focus();
    row.remove();
  }
  rows.forEach((row, place) => body.rows[place] === row || body.insertBefore(row, body.rows[place] ?? null));
}

/** The first rows of a list, or why there are none. */
function showList(section, items, description, none) {
  fillTable(section, items.slice(0, ROWS_MAX), description);
  setText(section.querySelector(".none"), items.length > 0 ? "" : none);
}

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

const MEMBERS = {
  key: ({ id_str }) => id_str,
  texts: ({ id_str, client, rack, role, leads, behind }) => [
    id_str, client, rack || "–", role, leads ? "leader" : behindText(behind),
  ],
};

const STORES = {
  key: ({ name }) => name,
  texts: ({ name, uncleaned_ms }) => [name, uncleaned_ms > 0 ? span(uncleaned_ms) : "–"],
};

const HOLDERS = {
  key: ({ feed, name }) => `${feed} ${name}`,
  texts: ({ name, feed, bytes, lag_ms, ...rest }) => [name, feed, holderState(rest), bytesText(bytes), lag_ms > 0 ? span(lag_ms) : "–"],
};

function holderState({ kind, replicas, absent_replicas, alarms }) {
  if (absent_replicas > 0) return `${absent_replicas} of ${replicas} replicas absent`;
  return alarms.includes("tail_half_full") ? "store, fills the tail" : kind;
}

/** Shows a range if the count may be too high by more than 5 %. */
function atMost(count, overestimate) {
  const [least, greatest] = [count - overestimate, count].map((value) => value.toLocaleString("en"));
  return overestimate * 20 > count ? `${least} – ${greatest}` : greatest;
}

function behindText(records) {
  if (records === null) return "unknown";
  return records === 0 ? "none" : `${short(records)} ${records === 1 ? "record" : "records"}`;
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

const moments = [];
let charts = [];
let before = null;
let answeredAt = null;

async function ask(path, options = {}) {
  const response = await fetch(path, { ...options, cache: "no-store", signal: AbortSignal.timeout(ANSWER_MAX_MS) });
  const answer = await response.json().catch(() => ({}));
  if (!response.ok) throw new Error(answer.error ?? `the server answered ${response.status}`);
  return answer;
}

function roleOf(cluster) {
  if (!cluster) return "standalone server";
  if (cluster.leads) return `member ${cluster.me_str}, leader`;
  const leader = cluster.members.find((member) => member.leads);
  return `member ${cluster.me_str}, ${leader ? `follows ${leader.id_str}` : "no leader"}`;
}

function showFacts({ version, revision, address, uptime_ms, storage, durable, gauges, cluster, alarms }) {
  document.title = `${alarms.length > 0 ? `(${alarms.length}) ` : ""}${address} – Seriatim`;
  setText(byId("address"), address);
  setText(byId("role"), roleOf(cluster));
  setText(byId("uptime"), span(uptime_ms));
  setText(byId("connections"), short(gauges.connections));
  setText(byId("version"), `${version} (${revision})`);
  setText(byId("storage"), `${durable ? "" : "Not durable! "}${storage}`);
}

/** Leaves the DOM unchanged while the alarms are the same, so that screen readers announce them once. */
function showAlarms(alarms) {
  const list = byId("alarms");
  const shown = JSON.stringify(alarms);
  if (list.dataset.shown === shown) return;
  list.dataset.shown = shown;
  const items = alarms.map(({ what, next }) => [["strong", what], ["span", next]]);
  list.classList.toggle("calm", items.length === 0);
  list.replaceChildren(...(items.length > 0 ? items : [[["span", "No alarms"]]]).map((parts) => {
    const item = document.createElement("li");
    for (const [tag, text] of parts) item.appendChild(document.createElement(tag)).textContent = text;
    return item;
  }));
}

function showCluster(cluster) {
  byId("cluster").hidden = !cluster;
  if (!cluster) return;
  setText(byId("voters"), `${cluster.voters_heard} of ${cluster.voters} voters reachable`);
  fillTable(byId("cluster"), cluster.members, MEMBERS);
}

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
  setText(byId("tails"), `${kept} kept${share}, fullest tail at ${Math.floor(fullest * 100)} %`);
  const holders = feeds.flatMap(({ id, holders }) => holders.map((holder) => ({ ...holder, feed: id })));
  holders.sort((one, other) => other.alarms.length - one.alarms.length || other.bytes - one.bytes);
  showList(byId("feeds"), holders, HOLDERS, "No feed has a holder.");
}

/** A failed poll adds an empty data point: a gap in every line. */
function showMoment(moment) {
  const now = Date.now() / 1000;
  moments.push({ at: now, ...moment });
  while (moments[0].at < now - WINDOW_S) moments.shift();
  for (const chart of charts) chart.show(moments, now);
}

function showSilence(isSilent) {
  document.body.classList.toggle("silent", isSilent);
  const since = answeredAt === null ? "No answer yet" : `No answer since ${timeOfDay(answeredAt)}`;
  setText(byId("silence"), isSilent ? `${since}, trying again` : "");
}

/** Shows the open transactions, or why they are unavailable. Only the leader lists them. */
async function showTransactions(cluster) {
  const show = (transactions, none) => showList(byId("transactions"), transactions, TRANSACTIONS, none);
  if (cluster && !cluster.leads) return show([], "Only the leader lists open transactions.");
  try {
    const { transactions } = await ask("/transactions");
    show(transactions, "No transaction is open.");
  } catch (error) {
    show([], `Unavailable: ${error.message}.`);
  }
}

async function showConflicts() {
  const { change_ids } = await ask("/conflicts");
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

function showStatus(status) {
  showFacts(status);
  showAlarms(status.alarms);
  showCluster(status.cluster);
  showFeeds(status.feeds);
  showCleaning(status);
  byId("abort-token").hidden = !status.asks_for_tokens;
  showMoment(measure(before, status));
  before = status;
  answeredAt = Date.now() / 1000;
}

async function poll() {
  const from = performance.now();
  try {
    const status = await ask("/status").catch(() => null);
    if (status) {
      showStatus(status);
      await Promise.allSettled([showTransactions(status.cluster), showConflicts(), showQueues()]);
      document.body.classList.remove("waiting");
    } else {
      showMoment({});
    }
    showSilence(!status);
  } finally {
    // Keep polling even if a response from a newer server caused an exception.
    setTimeout(poll, Math.max(0, POLL_MS - (performance.now() - from)));
  }
}

charts = CHARTS.map((description) => new Chart(description));
matchMedia("(prefers-color-scheme: dark)").addEventListener("change", () => charts.forEach(({ plot }) => plot.redraw()));
byId("abort").querySelector("form").addEventListener("submit", invalidate);
byId("abort-keep").addEventListener("click", () => byId("abort").close());
poll();
