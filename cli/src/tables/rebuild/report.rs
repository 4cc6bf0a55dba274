//! What `seriatim tables rebuild` prints: its progress, what is lost, what is missing, and what it has done.

use std::io::{self, Write};

use serde::Serialize;
use seriatim_console::output::{escape, quoted};
use seriatim_database::progress::bar;
use seriatim_database::rebuild::list;
use seriatim_kv::Table;
use seriatim_kv::rebuild::{Base, Damage, Gap, Outcome, Plan, Progress, Rebuilt, Stage};
use seriatim_values::format::utc;

/// The progress, which is printed once a second.
#[derive(Serialize)]
pub struct Step {
    done: bool,
    stage: &'static str,
    /// The rows that were read from the backup, and all its rows.
    rows: u64,
    rows_in_backup: u64,
    entries: u64,
    commit: u64,
    last_commit: u64,
    #[serde(skip)]
    text: &'static str,
}

impl Step {
    pub fn of(progress: &Progress, rows_in_backup: u64) -> Step {
        let (stage, text) = match progress.stage {
            Stage::Checking => ("checking", "checking the sources"),
            Stage::Watching => ("watching", "waiting in case another rebuild is at work"),
            Stage::Waiting => ("waiting", "waiting for transactions and snapshots that are older than the backup"),
            Stage::Backup => ("backup", "loading the backup"),
            Stage::History => ("history", "loading the history"),
        };
        let Progress { rows, entries, position, goal, .. } = *progress;
        Step { done: false, stage, rows, rows_in_backup, entries, commit: position.0, last_commit: goal.0, text }
    }

    pub fn line(&self) -> String {
        match (self.rows, self.entries) {
            (0, 0) => self.text.to_owned(),
            (rows, 0) => bar(self.text, rows, Some((rows, self.rows_in_backup))),
            (rows, entries) => {
                format!("{}, {entries} commits", bar(self.text, rows, Some((self.commit, self.last_commit))))
            }
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
enum Verdict {
    NothingLost,
    /// A dry run of a rebuild that would go ahead.
    WouldRebuild,
    /// Commits are missing, and their loss was not accepted.
    Incomplete,
    Rebuilt,
    Interrupted,
}

#[derive(Serialize)]
pub struct Report {
    /// Whether no partition is lost any more.
    done: bool,
    result: Verdict,
    database: String,
    partitions: usize,
    last_commit: u64,
    /// The stores that had no manifest.
    empty_stores: Vec<String>,
    unreachable: Vec<Unreachable>,
    lost: Vec<Group>,
    /// The ranges in which damage to the embedded store has cost rows, in words.
    damaged: Vec<String>,
    /// Whether some of those rows may be in no source.
    may_lack_damaged_rows: bool,
    /// Null if no commit is missing.
    missing: Option<Missing>,
    rows_read: u64,
    entries_read: u64,
    consumers_told: bool,
    tables_without_time_to_live: Vec<String>,
    /// The stores with a replica that has not confirmed the rebuilt partitions.
    unconfirmed: Vec<String>,
}

#[derive(Serialize)]
struct Unreachable {
    store: String,
    error: String,
}

/// The partitions of one store that are lost in the same way.
#[derive(Serialize)]
struct Group {
    store: String,
    partitions: Vec<u16>,
    /// `missing`, `unfinished` or `behind`.
    damage: &'static str,
    /// `empty`, `backup` or `older_copy`, and the last commit that this base has.
    base: &'static str,
    base_commit: u64,
}

/// Each lost partition lacks the commits after its `base_commit`, up to `up_to_commit`.
#[derive(Serialize)]
struct Missing {
    up_to_commit: u64,
    backup_until_ms: Option<u64>,
    history_from_ms: Option<u64>,
    may_lack_first_rows: bool,
    /// The consumers by which backups follow the feed.
    following_backups: Vec<String>,
    /// Null if no partition is left to tell them.
    tables: Option<Vec<String>>,
    counter_tables: Option<Vec<String>>,
}

impl Missing {
    fn of(gap: &Gap) -> Missing {
        let names = |is_wanted: fn(&Table) -> bool| -> Option<Vec<String>> {
            Some(gap.tables.as_ref()?.iter().filter(|table| is_wanted(table)).map(|it| it.name().to_owned()).collect())
        };
        Missing {
            up_to_commit: gap.up_to.0,
            backup_until_ms: gap.backup_until_ms,
            history_from_ms: gap.history_from_ms,
            may_lack_first_rows: gap.may_lack_first_rows,
            following_backups: gap.following_backups.iter().map(ToString::to_string).collect(),
            tables: names(|_| true),
            counter_tables: names(Table::is_counters),
        }
    }
}

fn names(names: &[String]) -> String {
    Vec::from_iter(names.iter().map(|name| quoted(name))).join(", ")
}

fn groups(plan: &Plan) -> Vec<Group> {
    let mut groups = Vec::<Group>::new();
    for lost in &plan.lost {
        let damage = match lost.damage {
            Damage::Missing => "missing",
            Damage::Unfinished => "unfinished",
            Damage::Behind(_) => "behind",
        };
        let (base, base_commit) = match lost.base {
            Base::Empty => ("empty", 0),
            Base::Backup(csn) => ("backup", csn.0),
            Base::OlderCopy(csn) => ("older_copy", csn.0),
        };
        let key = (lost.store.as_str(), damage, base, base_commit);
        match groups.iter_mut().find(|it| (it.store.as_str(), it.damage, it.base, it.base_commit) == key) {
            Some(group) => group.partitions.push(lost.partition),
            None => {
                let store = lost.store.to_string();
                groups.push(Group { store, partitions: vec![lost.partition], damage, base, base_commit });
            }
        }
    }
    groups
}

impl Report {
    fn new(plan: &Plan, result: Verdict) -> Report {
        let unreachable = plan.unreachable.iter();
        Report {
            done: matches!(result, Verdict::NothingLost | Verdict::Rebuilt) && plan.unreachable.is_empty(),
            result,
            database: format!("{:016x}", plan.database),
            partitions: plan.partitions,
            last_commit: plan.last.0,
            empty_stores: plan.empty_stores.iter().map(ToString::to_string).collect(),
            unreachable: unreachable
                .map(|(store, error)| Unreachable { store: store.to_string(), error: error.clone() })
                .collect(),
            lost: groups(plan),
            damaged: plan.damaged.iter().map(ToString::to_string).collect(),
            may_lack_damaged_rows: plan.may_lack_damaged_rows,
            missing: plan.gap.as_ref().map(Missing::of),
            rows_read: 0,
            entries_read: 0,
            consumers_told: false,
            tables_without_time_to_live: Vec::new(),
            unconfirmed: Vec::new(),
        }
    }

    pub fn of_dry_run(plan: &Plan, accepts_loss: bool) -> Report {
        let result = match plan.gap.is_some() || plan.may_lack_damaged_rows {
            _ if plan.is_whole() => Verdict::NothingLost,
            true if !accepts_loss => Verdict::Incomplete,
            _ => Verdict::WouldRebuild,
        };
        Report::new(plan, result)
    }

    pub fn of(rebuilt: &Rebuilt) -> Report {
        let result = match rebuilt.outcome {
            Outcome::Done if !rebuilt.has_filled && rebuilt.joined.is_empty() => Verdict::NothingLost,
            Outcome::Done => Verdict::Rebuilt,
            Outcome::Incomplete | Outcome::NeedsOperator => Verdict::Incomplete,
            Outcome::Stopped => Verdict::Interrupted,
        };
        let mut report = Report::new(&rebuilt.plan, result);
        if !rebuilt.joined.is_empty() {
            report.empty_stores = rebuilt.joined.iter().map(ToString::to_string).collect();
        }
        Report {
            rows_read: rebuilt.progress.rows,
            entries_read: rebuilt.progress.entries,
            consumers_told: rebuilt.has_changed_rows && rebuilt.outcome == Outcome::Done,
            tables_without_time_to_live: rebuilt.without_time_to_live.clone(),
            unconfirmed: rebuilt.unconfirmed.iter().map(ToString::to_string).collect(),
            ..report
        }
    }

    pub fn has_found_no_loss(&self) -> bool {
        self.result == Verdict::NothingLost
    }

    pub fn is_interrupted(&self) -> bool {
        self.result == Verdict::Interrupted
    }

    pub fn needs_operator(&self) -> bool {
        self.result == Verdict::Incomplete || !self.unreachable.is_empty()
    }

    pub fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        let was = if self.result == Verdict::Rebuilt { "was" } else { "is" };
        for Unreachable { store, error } in &self.unreachable {
            let (store, error) = (quoted(store), escape(error));
            writeln!(out, "store {store} was not checked: {error}; start it, and run the command again")?;
        }
        for store in &self.empty_stores {
            writeln!(out, "store {} {was} empty: it was wiped, or its address is wrong", quoted(store))?;
        }
        for group in &self.lost {
            let damage = match group.damage {
                "behind" => "older than the sequencer's history",
                // An embedded database marks its lost partitions like this when it opens, before any rebuild.
                "unfinished" => "lost",
                missing => missing,
            };
            let partitions = list(group.partitions.iter().copied());
            writeln!(out, "store {}, {partitions}: {damage}", quoted(&group.store))?;
        }
        let count: usize = self.lost.iter().map(|group| group.partitions.len()).sum();
        if count > 0 {
            let (all, percent) = (self.partitions, 100.0 * count as f64 / self.partitions as f64);
            writeln!(
                out,
                "that {was} {count} of {all} partitions, with about {percent:.1} % of the keys of every table"
            )?;
        }
        for range in &self.damaged {
            writeln!(out, "damage to the embedded store has cost {}", escape(range))?;
        }
        if self.may_lack_damaged_rows {
            writeln!(
                out,
                "a key there that the history has is right; any other may have an older value, or be absent"
            )?;
        }
        match &self.missing {
            Some(missing) => self.write_missing(missing, out)?,
            None if self.lost.is_empty() => {}
            None if self.lost.iter().any(|group| group.base == "backup") => {
                writeln!(out, "the backup and the sequencer's history have every commit")?;
            }
            None => writeln!(out, "the sequencer's history has every commit since the database began")?,
        }
        self.write_result(out)
    }

    fn write_missing(&self, missing: &Missing, out: &mut dyn Write) -> io::Result<()> {
        writeln!(out, "no source has these writes to them:")?;
        let until = missing.history_from_ms.map_or("now".to_owned(), |ms| format!("about {}", utc(ms)));
        for group in self.lost.iter().filter(|group| group.base_commit < missing.up_to_commit) {
            let from = match (group.base, missing.backup_until_ms) {
                ("backup", Some(ms)) => format!("the end of the backup at about {}", utc(ms)),
                ("empty", _) => "the creation of the database".to_owned(),
                _ => "the time of the older copy".to_owned(),
            };
            let (first, last) = (group.base_commit + 1, missing.up_to_commit);
            let partitions = list(group.partitions.iter().copied());
            writeln!(out, "  {partitions}: commits {first} to {last}, from {from} until {until}")?;
        }
        if missing.may_lack_first_rows {
            writeln!(out, "  any rows from a restore or a migration: nothing proves that the database began empty")?;
        }
        if !missing.following_backups.is_empty() && self.result != Verdict::Rebuilt {
            let backups = names(&missing.following_backups);
            writeln!(out, "a backup follows this database as the consumer {backups}, and probably has these writes")?;
        }
        writeln!(out, "a key that was put or deleted later is right; any other key has an older value, or is absent")?;
        match (&missing.tables, &missing.counter_tables) {
            (Some(tables), Some(counters)) => {
                writeln!(out, "tables: {}", names(tables))?;
                if !counters.is_empty() {
                    writeln!(
                        out,
                        "counters lack the missing adds, unless they were set or summed up later: {}",
                        names(counters)
                    )?;
                }
                Ok(())
            }
            _ => writeln!(out, "counters lack the missing adds, and a table that no source names is gone altogether"),
        }
    }

    fn write_result(&self, out: &mut dyn Write) -> io::Result<()> {
        for store in &self.unconfirmed {
            let store = quoted(store);
            writeln!(out, "note: a replica of store {store} has not confirmed the partitions: let it catch up")?;
        }
        if !self.tables_without_time_to_live.is_empty() {
            let tables = names(&self.tables_without_time_to_live);
            writeln!(out, "note: the time to live of {tables} is lost, and their values do not expire: set it again")?;
        }
        if self.consumers_told {
            writeln!(out, "consumers of the feed are told, as after a restore, that their copies no longer match")?;
        }
        let line = match (self.result, self.missing.is_some() || self.may_lack_damaged_rows) {
            (Verdict::NothingLost, _) if !self.unreachable.is_empty() => "the other stores have all their partitions",
            (Verdict::NothingLost, _) => "no partition is lost",
            (Verdict::WouldRebuild, false) => {
                "dry run: nothing was changed. Without --dry-run, no commit would be lost"
            }
            (Verdict::WouldRebuild, true) => "dry run: nothing was changed. Without --dry-run, these writes are lost",
            (Verdict::Incomplete, _) if self.lost.is_empty() && self.may_lack_damaged_rows => {
                "the history does not reach back far enough: pass --backup, or --accept-loss to do without the other rows"
            }
            (Verdict::Incomplete, _) => {
                "nothing was rebuilt: pass --backup with a backup that has these writes, or --accept-loss to do without them"
            }
            (Verdict::Rebuilt, _) if self.lost.is_empty() && self.damaged.is_empty() => {
                "the store has its manifest again, and all its partitions"
            }
            (Verdict::Rebuilt, false) => "rebuilt; no commit was lost",
            (Verdict::Rebuilt, true) => "rebuilt without these writes: take a new backup",
            (Verdict::Interrupted, _) => "interrupted: run the command again",
        };
        writeln!(out, "{line}")
    }
}
