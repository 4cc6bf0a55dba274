//! A table server's reports, and the lists that `top` makes of them.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::Value;
use seriatim_values::format::duration;

use super::panels::{Column, Entry, Panel};

/// The displayed fields of a table server's `/status` that a sequencer's lacks, with those of `/details`.
#[derive(Clone, Debug)]
pub struct TableReport {
    pub database: Database,
    /// The details, or the reason why this user does not get them.
    pub details: Result<Details, String>,
}

#[derive(Clone, Deserialize, Default, Debug)]
pub struct Database {
    last_commit: Option<u64>,
    stores: Vec<Store>,
    last_backup_age_ms: Option<u64>,
}

#[derive(Clone, Deserialize, Debug)]
struct Store {
    name: String,
    state: String,
    problem: Option<String>,
    position: Option<u64>,
    lag_ms: Option<u64>,
}

#[derive(Clone, Deserialize, Debug)]
pub struct Details {
    table_count: Option<usize>,
    tables: Vec<Table>,
    tables_problem: Option<String>,
    slow_after_ms: Option<u64>,
    open_transactions: Vec<Transaction>,
    ended_slow_transactions: Vec<Transaction>,
    contended_keys: Vec<ContendedKey>,
    consumers: Vec<Consumer>,
    #[serde(default)]
    queues: Vec<Queue>,
    #[serde(default)]
    queue_count: usize,
}

#[derive(Clone, Deserialize, Debug)]
struct Queue {
    name: String,
    jobs: Option<u64>,
    jobs_accuracy: Option<String>,
    oldest_due_ms: Option<u64>,
    failed_jobs: Option<u64>,
    failed_jobs_accuracy: Option<String>,
    failed_attempts: u64,
}

#[derive(Clone, Deserialize, Debug)]
struct Table {
    name: String,
    rows: Option<u64>,
    bytes: Option<u64>,
    accuracy: Option<String>,
    age_ms: Option<u64>,
}

#[derive(Clone, Deserialize, Debug)]
struct Transaction {
    tx: Option<String>,
    label: Option<String>,
    token: Option<String>,
    age_ms: u64,
    waits_for: String,
    ended_ms_ago: Option<u64>,
}

#[derive(Clone, Deserialize, Debug)]
struct ContendedKey {
    table: String,
    key: String,
    is_range: bool,
    conflicts: u64,
    overestimate: u64,
    winner: Option<String>,
}

#[derive(Clone, Deserialize, Debug)]
struct Consumer {
    name: String,
    dropped: bool,
    position: u64,
    lag_ms: u64,
    lag_bytes: u64,
}

/// Rewrites a table server's `/status` with the field names of a sequencer's, so that both have the same rates.
pub fn as_sequencers_status(status: &Value) -> Value {
    let (counters, gauges, sequencer) = (&status["counters"], &status["gauges"], &status["sequencer"]);
    let mut histograms = BTreeMap::from([("commit_us", &status["histograms"]["request_us"]["commit"])]);
    if !sequencer.is_null() {
        histograms.insert("sync_us", &sequencer["histograms"]["sync_us"]);
    }
    let mut rewritten = status.clone();
    rewritten["counters"] = serde_json::json!({
        "begun": counters["begun_transactions"],
        "committed": counters["committed_transactions"],
        "refused": { "conflict": counters["failed_requests"]["conflict"] },
    });
    rewritten["gauges"] =
        serde_json::json!({ "open": gauges["open_transactions"], "connections": gauges["connections"] });
    rewritten["histograms"] = serde_json::json!(histograms);
    rewritten["cluster"] = sequencer["cluster"].clone();
    rewritten
}

impl TableReport {
    /// The age of the last backup, in words.
    pub fn backup(&self) -> String {
        match self.database.last_backup_age_ms {
            Some(age_ms) => format!("last backup {} ago", duration(age_ms)),
            None => "no backup yet".to_owned(),
        }
    }

    /// The most important figures, for one line of output.
    pub fn summary(&self) -> String {
        let stores = &self.database.stores;
        let sound = stores.iter().filter(|store| store.problem.is_none()).count();
        let mut parts = vec![format!("stores {sound} of {}", stores.len())];
        if let Ok(details) = &self.details {
            if let Some(oldest) = details.open_transactions.first().filter(|oldest| details.is_slow(oldest)) {
                parts.push(format!("slow for {}: {}", duration(oldest.age_ms), or_dash(oldest.label.as_ref())));
            }
            if let Some(lag_ms) = details.consumers.iter().map(|consumer| consumer.lag_ms).max() {
                parts.push(format!("consumer lag {}", duration(lag_ms)));
            }
            if let Some(due_ms) = details.queues.iter().filter_map(|queue| queue.oldest_due_ms).max() {
                let failed: u64 = details.queues.iter().filter_map(|queue| queue.failed_jobs).sum();
                parts.push(format!("oldest due job {}  given up {failed}", duration(due_ms)));
            }
        }
        parts.push(self.backup());
        parts.join("  ")
    }

    /// The lists of the screen.
    pub fn panels(&self) -> Vec<Panel> {
        match &self.details {
            Ok(details) => {
                let mut panels = vec![details.tables(), details.transactions(), details.keys(), details.consumers()];
                // A small screen has no lines to spare for a database without queues.
                panels.extend((!details.queues.is_empty()).then(|| details.queues()));
                panels.push(self.stores());
                panels
            }
            Err(why) => vec![self.stores(), Panel::new("names", &[], Vec::new(), why)],
        }
    }

    fn stores(&self) -> Panel {
        let entry = |store: &Store| Entry {
            cells: vec![
                store.name.clone(),
                store.problem.as_ref().map_or_else(|| store.state.clone(), |why| format!("{}: {why}", store.state)),
                or_dash(store.position),
                or_dash(store.lag_ms.map(duration)),
            ],
            is_alarming: store.problem.is_some(),
        };
        let title = match self.database.last_commit {
            Some(commit) => format!("store (last commit {commit})"),
            None => "store".to_owned(),
        };
        let columns = [Column::text("state"), Column::number("position", 12), Column::number("lag", 11)];
        Panel::new(&title, &columns, self.database.stores.iter().map(entry).collect(), "no positions are known")
    }
}

impl Details {
    fn is_slow(&self, transaction: &Transaction) -> bool {
        self.slow_after_ms.is_some_and(|limit| transaction.age_ms >= limit)
    }

    /// The tables, the largest first.
    fn tables(&self) -> Panel {
        let mut tables = Vec::from_iter(&self.tables);
        tables.sort_by_key(|table| std::cmp::Reverse(table.bytes));
        let entry = |table: &Table| {
            let mark = mark_of(table.accuracy.as_deref().unwrap_or_default());
            let cells = vec![
                table.name.clone(),
                rows_or_dash(table.rows, table.accuracy.as_deref()),
                or_dash(table.bytes.map(|bytes| format!("{mark}{}", size(bytes)))),
                table.age_ms.map_or_else(|| "measuring".to_owned(), duration),
            ];
            Entry { cells, is_alarming: false }
        };
        let problem = self.tables_problem.iter().map(|why| Entry::alarm(format!("not measured: {why}")));
        let entries = problem.chain(tables.into_iter().map(entry)).collect();
        let columns = [Column::number("rows", 12), Column::number("size", 10), Column::number("measured", 11)];
        let none = if self.table_count.is_some() { "no tables yet" } else { "measuring" };
        Panel::new("table", &columns, entries, none).of_total(self.table_count.unwrap_or(0))
    }

    /// The slow transactions, open or ended, come before the other open ones.
    fn transactions(&self) -> Panel {
        let (slow, quick): (Vec<_>, Vec<_>) = self.open_transactions.iter().partition(|open| self.is_slow(open));
        let entry = |listed: &Transaction| Entry {
            cells: vec![
                or_dash(listed.label.as_ref()),
                or_dash(listed.token.as_ref()),
                or_dash(listed.tx.as_ref()),
                if listed.ended_ms_ago.is_some() { "ended".to_owned() } else { listed.waits_for.clone() },
                duration(listed.age_ms),
            ],
            is_alarming: listed.ended_ms_ago.is_none() && self.is_slow(listed),
        };
        let entries = slow.into_iter().chain(&self.ended_slow_transactions).chain(quick).map(entry).collect();
        let columns = [
            Column::text("token"),
            Column::number("ID", 19),
            Column::number("waits for", 9),
            Column::number("age", 11),
        ];
        Panel::new("transaction", &columns, entries, "none is open")
    }

    fn keys(&self) -> Panel {
        let entry = |hot: &ContendedKey| {
            let key = if hot.is_range { format!("range {}", hot.key) } else { hot.key.clone() };
            let certain = hot.conflicts.saturating_sub(hot.overestimate);
            let conflicts = format!("{certain}{}", if hot.overestimate > 0 { "+" } else { "" });
            Entry { cells: vec![key, hot.table.clone(), or_dash(hot.winner.as_ref()), conflicts], is_alarming: false }
        };
        let columns = [Column::text("table"), Column::text("last winner"), Column::number("conflicts", 11)];
        Panel::new("contended key", &columns, self.contended_keys.iter().map(entry).collect(), "no recent conflicts")
    }

    fn consumers(&self) -> Panel {
        let entry = |consumer: &Consumer| Entry {
            cells: vec![
                consumer.name.clone(),
                size(consumer.lag_bytes),
                consumer.position.to_string(),
                if consumer.dropped { "dropped".to_owned() } else { duration(consumer.lag_ms) },
            ],
            is_alarming: consumer.dropped,
        };
        let columns = [Column::number("unread", 10), Column::number("position", 12), Column::number("lag", 11)];
        Panel::new("consumer", &columns, self.consumers.iter().map(entry).collect(), "none is registered")
    }

    fn queues(&self) -> Panel {
        let entry = |queue: &Queue| Entry {
            cells: vec![
                queue.name.clone(),
                rows_or_dash(queue.jobs, queue.jobs_accuracy.as_deref()),
                or_dash(queue.oldest_due_ms.filter(|ms| *ms > 0).map(duration)),
                queue.failed_attempts.to_string(),
                rows_or_dash(queue.failed_jobs, queue.failed_jobs_accuracy.as_deref()),
            ],
            is_alarming: queue.failed_jobs > Some(0),
        };
        let columns = [
            Column::number("jobs", 10),
            Column::number("oldest due", 11),
            Column::number("failed attempts", 15),
            Column::number("given up", 9),
        ];
        Panel::new("queue", &columns, self.queues.iter().map(entry).collect(), "").of_total(self.queue_count)
    }
}

/// The sign before a number that has this accuracy.
fn mark_of(accuracy: &str) -> &'static str {
    match accuracy {
        "estimated" => "~",
        "at_least" => ">",
        _ => "",
    }
}

/// A number of rows, with the digits and the sign that its accuracy calls for.
pub fn rows_text(rows: u64, accuracy: &str) -> String {
    format!("{}{}", mark_of(accuracy), if accuracy == "estimated" { two_digits(rows) } else { rows })
}

fn rows_or_dash(rows: Option<u64>, accuracy: Option<&str>) -> String {
    or_dash(rows.map(|rows| rows_text(rows, accuracy.unwrap_or_default())))
}

fn or_dash(value: Option<impl ToString>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| value.to_string())
}

/// Rounds to two significant digits, which is all that an estimate has.
fn two_digits(number: u64) -> u64 {
    let unit = 10u64.pow(number.checked_ilog10().unwrap_or(0).saturating_sub(1));
    number.saturating_add(unit / 2) / unit * unit
}

/// Formats bytes in binary units, as the live page does.
fn size(bytes: u64) -> String {
    let units = [(1u64 << 30, "GiB"), (1 << 20, "MiB"), (1 << 10, "KiB")];
    match units.into_iter().find(|(unit, _)| bytes >= *unit) {
        Some((unit, name)) if bytes < 10 * unit => format!("{:.1} {name}", bytes as f64 / unit as f64),
        Some((unit, name)) => format!("{:.0} {name}", bytes as f64 / unit as f64),
        None => format!("{bytes} B"),
    }
}
