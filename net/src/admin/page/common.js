// The part that all live pages share: it polls the server once a second. Text from the server is never inserted as HTML.
"use strict";

const WINDOW_S = 300;
const POLL_MS = 1000;
const ANSWER_MAX_MS = 5000;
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
  const units = [[2 ** 40, "TiB"], [2 ** 30, "GiB"], [2 ** 20, "MiB"], [2 ** 10, "KiB"]];
  const [unit, name] = units.find(([unit]) => bytes >= unit) ?? [1, "B"];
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

/** Shows a range if the count may be too high by more than 5 %. */
function atMost(count, overestimate) {
  const [least, greatest] = [count - overestimate, count].map((value) => value.toLocaleString("en"));
  return overestimate * 20 > count ? `${least} – ${greatest}` : greatest;
}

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

// ---- Charts ----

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
    byId(description.place ?? "charts").append(figure);
    this.figure = figure;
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
 * Shows one row per item: `key` identifies an item, `texts` fills its first cells, `finish` completes a new row, and
 * `mark` names the row's class.
 * Row elements are reused, so that a focused button keeps the focus.
 */
function fillTable(section, items, { key, texts, finish = () => {}, mark = () => "" }) {
  const body = section.querySelector("tbody");
  const known = new Map([...body.rows].map((row) => [row.dataset.key, row]));
  const rows = items.map((item) => {
    const row = known.get(String(key(item))) ?? emptyRow(section);
    if (!row.dataset.key) finish(row, item);
    row.dataset.key = key(item);
    row.className = mark(item);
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
  fillTable(section, items.slice(0, description.rowsMax ?? ROWS_MAX), description);
  setText(section.querySelector(".none"), items.length > 0 ? "" : none);
}

// ---- A cluster ----

const MEMBERS = {
  key: ({ id_str }) => id_str,
  texts: ({ id_str, client, rack, role, leads, behind }) => [
    id_str, client, rack || "–", role, leads ? "leader" : behindText(behind),
  ],
};

function behindText(records) {
  if (records === null) return "unknown";
  return records === 0 ? "none" : `${short(records)} ${records === 1 ? "record" : "records"}`;
}

function roleIn(cluster) {
  if (cluster.leads) return `member ${cluster.me_str}, leader`;
  const leader = cluster.members.find((member) => member.leads);
  return `member ${cluster.me_str}, ${leader ? `follows ${leader.id_str}` : "no leader"}`;
}

function showCluster(cluster) {
  byId("cluster").hidden = !cluster;
  if (!cluster) return;
  setText(byId("voters"), `${cluster.voters_heard} of ${cluster.voters} voters reachable`);
  fillTable(byId("cluster"), cluster.members, MEMBERS);
}

// ---- The admin's token ----

/** It is in no storage, no address and no element of the page. */
let adminToken = null;

const withToken = (token) => (token === null ? {} : { headers: { authorization: `Bearer ${token}` } });

/** @param {"admin" | "needs_token" | "needs_loopback"} access */
function showAccess(access) {
  byId("locked").hidden = access === "admin";
  byId("unlock").hidden = access !== "needs_token";
  byId("remote").hidden = access !== "needs_loopback";
  for (const section of document.querySelectorAll(".named")) {
    section.hidden = access !== "admin";
    // A token that was revoked leaves no names behind.
    if (section.hidden) section.querySelector("tbody").replaceChildren();
  }
}

/** @param {SubmitEvent} event */
async function unlock(event) {
  event.preventDefault();
  const input = byId("unlock").querySelector("input");
  const token = input.value.trim();
  input.value = "";
  try {
    // A header cannot carry other characters, and no token has them.
    const isAdmin = /^[ -~]+$/.test(token) && (await ask("/status", withToken(token))).access === "admin";
    if (isAdmin) adminToken = token;
    setText(byId("unlock-error"), isAdmin ? "" : "That is no admin token of this server.");
  } catch (error) {
    setText(byId("unlock-error"), error.message);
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

function showFacts({ version, revision, address, uptime_ms, storage, durable, gauges, alarms, volume }) {
  document.title = `${alarms.length > 0 ? `(${alarms.length}) ` : ""}${address} – Seriatim`;
  setText(byId("address"), address);
  setText(byId("free"), volume ? bytesText(volume.free_bytes) : "–");
  const isAboutSpace = ({ name }) => name === "disk_full" || name.startsWith("volume_");
  byId("free").classList.toggle("trouble", alarms.some(isAboutSpace));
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
  const items = alarms.map(({ what, next }) => [["strong", escaped(what)], ["span", next]]);
  list.classList.toggle("calm", items.length === 0);
  list.replaceChildren(...(items.length > 0 ? items : [[["span", "No alarms"]]]).map((parts) => {
    const item = document.createElement("li");
    for (const [tag, text] of parts) item.appendChild(document.createElement(tag)).textContent = text;
    return item;
  }));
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

async function poll(page) {
  const from = performance.now();
  try {
    const status = await ask("/status", withToken(adminToken)).catch(() => null);
    if (status) {
      showFacts(status);
      showAlarms(status.alarms);
      showAccess(status.access);
      const moment = page.measure(before, status);
      showMoment(moment);
      before = status;
      answeredAt = Date.now() / 1000;
      await page.show(status, moment);
      document.body.classList.remove("waiting");
    } else {
      showMoment({});
    }
    showSilence(!status);
  } finally {
    // Keep polling even if a response from a newer server caused an exception.
    setTimeout(() => poll(page), Math.max(0, POLL_MS - (performance.now() - from)));
  }
}

/** Runs a page: `measure` makes a data point for its `charts` from two responses, and `show` fills in the rest. */
function start(page) {
  charts = page.charts.map((description) => new Chart(description));
  matchMedia("(prefers-color-scheme: dark)").addEventListener("change", () => charts.forEach(({ plot }) => plot.redraw()));
  byId("unlock").addEventListener("submit", unlock);
  poll(page);
}

// ---- Saturation, which a sequencer and a table server show alike ----

const SATURATION_CHART = {
  title: "Saturation", format: duration, isLog: true,
  lines: [["turn, p99", "turn99", "low"], ["wait of a begin, p99", "wait99", "high"]],
};

/** The values of that chart between two states of the server. */
function saturation(before, now) {
  const p99 = (name) => percentile(before.histograms[name], now.histograms[name], 0.99);
  return { turn99: p99("turn_us"), wait99: p99("begin_wait_us") };
}
