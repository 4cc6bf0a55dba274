//! `seriatim feed ls`: the feeds of a sequencer, as reports show them.

use std::error::Error;
use std::io::{self, Write};

use serde::Serialize;
use seriatim_console::output::{Outcome, quoted};
use seriatim_core::feed::{
    FeedId, FeedInfo, FeedPosition, FeedReply, FeedRequest, HistoryInfo, HistoryMode, HolderInfo, HolderKind,
    HolderLimits,
};
use seriatim_values::format::{duration, utc};
use seriatim_wire::AlarmInfo;

use super::{Ask, SequencerArgs};

#[derive(Serialize)]
struct List {
    feeds: Vec<Feed>,
}

/// A feed in a report.
#[derive(Serialize)]
pub struct Feed {
    feed: String,
    /// The tail has the entries after this position, up to `end`.
    start: String,
    end: String,
    bytes: u64,
    /// The part of `bytes` that open transactions have staged.
    staged_bytes: u64,
    bytes_max: u64,
    holders: Vec<Holder>,
    /// `None` from a server of a release without histories.
    history: Option<History>,
}

#[derive(Serialize)]
struct History {
    mode: &'static str,
    /// History and tail together have the entries after this position.
    start: String,
    bytes: u64,
    bytes_max: u64,
    age_ms: u64,
    age_ms_max: u64,
    damaged: bool,
    incomplete: bool,
}

#[derive(Serialize)]
struct Holder {
    name: String,
    kind: &'static str,
    released: String,
    bytes: u64,
    /// `None` if it holds no entry.
    oldest_ms: Option<u64>,
    /// Only for a store.
    replicas: Option<u32>,
    /// Those that did not confirm its last release.
    absent_replicas: Option<u32>,
    /// The position that all its replicas have confirmed.
    replicated: Option<String>,
    /// The history has passed one of them within the last hour.
    replicas_given_up: bool,
    /// The position that it has reached, while it is being repaired.
    repaired_to: Option<String>,
    /// Only for a consumer. Without a limit of its own, it has that of the history.
    age_ms_max: Option<u64>,
    bytes_max: Option<u64>,
}

/// All feeds, or one.
pub fn feeds(ask: &Ask<'_>, only: Option<FeedId>) -> Result<Vec<FeedInfo>, Box<dyn Error>> {
    match ask(FeedRequest::List(only))? {
        FeedReply::Feeds(feeds) => Ok(feeds),
        _ => Err("the server's reply is not a list of feeds".into()),
    }
}

/// Runs the command.
pub(super) fn run(args: &SequencerArgs) -> Outcome {
    let ask = args.open()?;
    let list = List { feeds: feeds(&ask, None)?.iter().map(|info| Feed::with_history(info, &ask)).collect() };
    args.output.finish(&list, |list, out| match &list.feeds[..] {
        [] => writeln!(out, "there is no feed: `seriatim tables init` creates a database, which has one"),
        feeds => feeds.iter().try_for_each(|feed| {
            feed.text(out)?;
            feed.warning().iter().try_for_each(|warning| writeln!(out, "warning: {warning}"))
        }),
    })
}

/// A number of replicas, with the noun.
pub(super) fn replicas(count: u32) -> String {
    format!("{count} {}", if count == 1 { "replica" } else { "replicas" })
}

/// A limit in the unit of the server's settings, if that is exact.
fn limit(bytes: u64) -> String {
    if bytes.is_multiple_of(1 << 20) { format!("{} MiB", bytes >> 20) } else { format!("{bytes} bytes") }
}

impl Feed {
    /// Asks for the feed's history. A report does without one that it cannot get.
    pub fn with_history(info: &FeedInfo, ask: &Ask<'_>) -> Feed {
        match ask(FeedRequest::History(info.feed)) {
            Ok(FeedReply::History(history)) => Feed::of(info, Some(&history)),
            _ => Feed::of(info, None),
        }
    }

    pub fn of(info: &FeedInfo, history: Option<&HistoryInfo>) -> Feed {
        let of_history =
            history.map_or(HolderLimits::NONE, |it| HolderLimits { age_ms: it.age_ms_max, bytes: it.bytes_max });
        let or_history = |own: u64, of_history: u64| if own == u64::MAX { of_history } else { own };
        let position = |csn| FeedPosition { timeline: info.timeline, csn }.to_string();
        let holder = |holder: &HolderInfo| {
            let (kind, replicas, limits) = match holder.kind {
                HolderKind::Store { replicas } => ("store", Some(replicas), None),
                HolderKind::Consumer(limits) => ("consumer", None, Some(limits)),
                HolderKind::Dropped => ("dropped", None, None),
            };
            let store = history.iter().flat_map(|history| &history.stores).find(|store| store.name == holder.name);
            Holder {
                name: holder.name.to_string(),
                kind,
                released: position(holder.released),
                bytes: holder.bytes,
                oldest_ms: Some(holder.oldest_ms).filter(|ms| *ms > 0),
                replicas,
                absent_replicas: replicas.map(|_| holder.absent_replicas),
                replicated: store.map(|store| position(store.replicated)),
                replicas_given_up: store.is_some_and(|store| store.has_given_up_replicas),
                repaired_to: store.and_then(|store| store.repaired_to).map(position),
                age_ms_max: limits.map(|limits| or_history(limits.age_ms, of_history.age_ms)),
                bytes_max: limits.map(|limits| or_history(limits.bytes, of_history.bytes)),
            }
        };
        let (feed, start, end) = (info.feed.to_string(), position(info.start), position(info.last));
        let holders = info.holders.iter().map(holder).collect();
        Feed {
            feed,
            start,
            end,
            bytes: info.bytes,
            staged_bytes: info.staged_bytes(),
            bytes_max: info.bytes_max,
            holders,
            history: history.map(|history| History::of(history, position(history.start))),
        }
    }

    /// Whether the tail keeps what the replicas of a store lack.
    fn waits_for_replicas(&self) -> bool {
        self.history.as_ref().is_none_or(|history| history.mode != HistoryMode::On.name())
    }

    /// The store that holds most of the tail. What consumers hold does not count against its limit.
    fn slowest(&self) -> Option<&Holder> {
        let stores = self.holders.iter().filter(|holder| holder.replicas.is_some() && holder.bytes > 0);
        stores.max_by_key(|store| store.bytes)
    }

    fn size(&self) -> String {
        let Feed { bytes, staged_bytes, bytes_max, .. } = self;
        let (held, name) = self.slowest().map_or((0, String::new()), |it| (it.bytes, format!(" {}", quoted(&it.name))));
        let staged = if *staged_bytes > 0 { format!(", and open transactions {staged_bytes},") } else { String::new() };
        format!("{bytes} bytes; the slowest store{name} holds {held}{staged} of at most {}", limit(*bytes_max))
    }

    /// One line, with the store that holds most of the tail.
    pub fn summary(&self) -> String {
        format!("{}: {}", self.feed, self.size())
    }

    /// What to do about a store that lets the tail grow.
    pub fn warning(&self) -> Option<String> {
        self.warning_of_size().or_else(|| self.warning_of_replicas()).or_else(|| self.warning_of_history())
    }

    fn warning_of_history(&self) -> Option<String> {
        let history = self.history.as_ref()?;
        let alarm = if history.damaged {
            AlarmInfo::HISTORY_DAMAGED
        } else if history.incomplete {
            AlarmInfo::HISTORY_INCOMPLETE
        } else if self.holders.iter().any(|holder| holder.replicas_given_up) {
            AlarmInfo::REPLICA_GIVEN_UP
        } else {
            return None;
        };
        Some(format!("{alarm}; {}", alarm.next_step()))
    }

    fn warning_of_replicas(&self) -> Option<String> {
        let store = self.holders.iter().find(|holder| holder.absent_replicas > Some(0) && self.waits_for_replicas())?;
        let (name, confirmed) = (quoted(&store.name), store.replicas?.saturating_sub(store.absent_replicas?));
        Some(format!(
            "store {name} releases nothing while a replica does not confirm, so the tail grows until commits are refused: start \
             the replica, and run `seriatim tables clean --once`, which says why a running replica does not confirm. If it is gone for good, as after a failover, run \
             `seriatim feed set-replicas {name} {confirmed}`"
        ))
    }

    /// For a store that holds at least half of what it may.
    fn warning_of_size(&self) -> Option<String> {
        let store = self.slowest().filter(|store| store.bytes >= self.bytes_max / 2)?;
        let remedy = match self.waits_for_replicas() {
            true => {
                "let it and its replicas take writes, and run `seriatim tables clean --once`. If a replica is gone for good, run \
                 `seriatim feed set-replicas`"
            }
            false => "let it take writes, and run `seriatim tables clean --once`",
        };
        Some(format!(
            "store {} holds {} % of the tail's limit, at which commits are refused: {remedy}",
            quoted(&store.name),
            store.bytes * 100 / self.bytes_max.max(1)
        ))
    }

    pub fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        let Feed { feed, start, end, holders, .. } = self;
        writeln!(out, "feed {feed}: tail from {start} to {end}, {}", self.size())?;
        for holder in holders {
            let Holder { kind, released, bytes, .. } = holder;
            let name = quoted(&holder.name);
            let terms = match (holder.replicas, holder.age_ms_max.zip(holder.bytes_max)) {
                (Some(count), _) => match holder.absent_replicas.unwrap_or(0) {
                    0 => replicas(count),
                    absent => format!("{}, {absent} NOT CONFIRMING", replicas(count)),
                },
                (_, Some((age_ms, bytes))) => format!("at most {} and {}", duration(age_ms), limit(bytes)),
                _ => {
                    writeln!(out, "  consumer {name}: dropped at {released}")?;
                    continue;
                }
            };
            let since = holder.oldest_ms.map(|ms| format!(" since {}", utc(ms))).unwrap_or_default();
            writeln!(out, "  {kind} {name} ({terms}): released {released}, holds {bytes} bytes{since}")?;
            if let Some(reached) = &holder.repaired_to {
                writeln!(out, "    it has fallen back, and its repair has reached {reached}")?;
            }
            if holder.replicas_given_up {
                writeln!(out, "    the history has passed one of its replicas")?;
            }
        }
        match &self.history {
            Some(history) => writeln!(out, "  history: {}", history.text()),
            None => Ok(()),
        }
    }
}

impl History {
    fn of(info: &HistoryInfo, start: String) -> History {
        History {
            mode: info.mode.name(),
            start,
            bytes: info.bytes,
            bytes_max: info.bytes_max,
            age_ms: info.age_ms,
            age_ms_max: info.age_ms_max,
            damaged: info.is_damaged,
            incomplete: info.is_incomplete,
        }
    }

    fn text(&self) -> String {
        if self.bytes_max == 0 {
            return "none".to_owned();
        }
        let (bytes, bytes_max) = (self.bytes, limit(self.bytes_max));
        let (age, age_max) = (duration(self.age_ms), duration(self.age_ms_max));
        let is_unused = self.mode == HistoryMode::Off.name();
        let note = if is_unused { "; holders rely on it once all members run this release" } else { "" };
        format!("from {}, {bytes} bytes of at most {bytes_max}, {age} of at most {age_max}{note}", self.start)
    }
}
