//! Events of the log as text and as JSON.

use std::fmt::{self, Write};

use serde_json::{Map, Value, json};
use seriatim_core::event::{Event, IdBytes, PointerContext};
use seriatim_core::{FeedChange, FeedRecord, HolderChange, Kind, LoggedEntry, SequencerTime, SliceRecord};
use seriatim_core::{HistoryChange, HistoryRecord, OwnerNote};
use seriatim_quorum::raft::MemberRecord;
use seriatim_wal::{Group, GroupHeader, SequencerId};

use seriatim_console::output::escape;

/// Keys of records that hold 64-bit values, besides those of every output.
pub const ID_KEYS: &[&str] = &["end", "floor", "for", "new_start", "next", "old_end", "parts", "pointer", "settled"];
/// Text shows lists of at most 8 items, and the length of longer ones.
const ITEMS_SHOWN: usize = 8;

/// A decoded log record.
pub struct Row {
    /// Log sequence number.
    pub lsn: u64,
    /// Name of the event.
    what: String,
    fields: Vec<(&'static str, Value)>,
}

impl Row {
    /// The records of a group, in order. A kind that this version does not know appears as `unreadable`.
    pub fn of(group: &Group<'_>) -> Vec<Row> {
        let mut context = PointerContext::default();
        let row = |record: seriatim_wal::Record<'_>| {
            if let Some(record_of_member) = MemberRecord::read(record.kind, record.payload) {
                let (what, fields) = describe_member(&record_of_member);
                return Row { lsn: record.lsn.0, what: what.to_owned(), fields };
            }
            let described = match record.kind {
                kind if SliceRecord::has_kind(kind) => SliceRecord::decode(kind, record.payload).map(describe_sliced),
                kind if FeedRecord::has_kind(kind) => FeedRecord::decode(kind, record.payload).map(describe_feed),
                kind if HistoryRecord::has_kind(kind) => {
                    HistoryRecord::decode(kind, record.payload).map(describe_history)
                }
                kind if let Some(note) = OwnerNote::decode(kind, record.payload) => Ok(describe_owner(note)),
                kind => Event::decode(kind, record.payload, &mut context).map(|event| describe(&event)),
            };
            let (what, fields) = match described {
                Ok(described) => described,
                Err(error) => {
                    let fields = vec![
                        ("kind", record.kind.into()),
                        ("bytes", record.payload.len().into()),
                        ("error", error.to_string().into()),
                    ];
                    ("unreadable", fields)
                }
            };
            Row { lsn: record.lsn.0, what: what.to_owned(), fields }
        };
        group.records().map(row).collect()
    }

    /// As one JSON object.
    pub fn json(&self) -> Value {
        let head = [("record", self.lsn.into()), ("event", self.what.as_str().into())];
        let fields = head.into_iter().chain(self.fields.iter().cloned());
        Value::Object(fields.map(|(name, value)| (name.to_owned(), value)).collect::<Map<_, _>>())
    }
}

impl fmt::Display for Row {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut line = format!("{:>12}  {:<16}", self.lsn, self.what);
        for (name, value) in &self.fields {
            write!(line, " {name}={}", abridged(value))?;
        }
        f.write_str(&escape(line.trim_end()))
    }
}

/// A value as text, with long lists counted at every depth: the entries of members hold whole events.
fn abridged(value: &Value) -> String {
    match value {
        Value::Array(items) if items.len() > ITEMS_SHOWN => format!("[{} items]", items.len()),
        Value::Array(items) => format!("[{}]", items.iter().map(abridged).collect::<Vec<_>>().join(",")),
        Value::Object(fields) => {
            let fields: Vec<_> = fields.iter().map(|(name, value)| format!("{name:?}:{}", abridged(value))).collect();
            format!("{{{}}}", fields.join(","))
        }
        value => value.to_string(),
    }
}

/// Raft records: term and vote, and entries with the events of their group.
fn describe_member(record: &MemberRecord<'_>) -> (&'static str, Fields) {
    match record {
        MemberRecord::Vote { term, vote, commit, .. } => {
            ("vote", vec![("term", (*term).into()), ("for", (*vote).into()), ("agreed", (*commit).into())])
        }
        MemberRecord::Entry { index, term, change, group } => {
            let mut fields = vec![("entry", (*index).into()), ("term", (*term).into())];
            if let Some(change) = change {
                fields.push(("change", format!("{change:?}").into()));
            } else if !group.is_empty() {
                let store = GroupHeader::store_of_loose(group).unwrap_or(SequencerId(0));
                let events = match Group::of_loose(group, store) {
                    Ok(group) => Row::of(&group).iter().map(Row::json).collect(),
                    Err(fault) => Value::from(fault.to_string()),
                };
                fields.push(("events", events));
            }
            ("entry", fields)
        }
    }
}

type Fields = Vec<(&'static str, Value)>;

/// As hexadecimal text: many programs take a JSON number for a double.
fn change_ids(ids: IdBytes<'_>) -> (&'static str, Value) {
    ("change_ids", ids.iter().map(|id| format!("{:016x}", id.0)).collect())
}

fn describe_sliced(record: SliceRecord<'_>) -> (&'static str, Fields) {
    match record {
        SliceRecord::Slice { tx, offset, ids } => {
            ("slice", vec![("tx", tx.0.into()), ("offset", offset.into()), change_ids(IdBytes::new(ids))])
        }
        SliceRecord::Commit { tx, len } => {
            ("commit", vec![("tx", tx.0.into()), change_ids(IdBytes::new(&[])), ("ids_in_slices", len.into())])
        }
    }
}

/// Shows the sizes of writes, never their bytes.
fn describe_feed(record: FeedRecord<'_>) -> (&'static str, Fields) {
    let (feed, (what, mut fields)) = match record {
        FeedRecord::Entries { feed, entries } => {
            let bytes: usize = entries.iter().map(|entry| entry.bytes.len()).sum();
            let describe = |entry: &LoggedEntry<'_>| json!({ "tx": entry.tx.0, "label": entry.label, "staged": entry.staged, "bytes": entry.bytes.len() });
            (feed, ("feed-entries", vec![("bytes", bytes.into()), ("entries", entries.iter().map(describe).collect())]))
        }
        FeedRecord::Piece { feed, tx, index, bytes } => {
            (feed, ("feed-piece", vec![("tx", tx.0.into()), ("index", index.into()), ("bytes", bytes.len().into())]))
        }
        FeedRecord::Change { feed, change } => (feed, describe_feed_change(change)),
    };
    fields.insert(0, ("feed", feed.to_string().into()));
    (what, fields)
}

/// Omits the session ID, because a client that presents this ID can take over the transactions of the session.
fn describe_owner(note: OwnerNote<'_>) -> (&'static str, Fields) {
    match note {
        OwnerNote::Label(text) | OwnerNote::MoreLabel(text) => ("owner-label", vec![("label", text.into())]),
        OwnerNote::Owner(block) => ("owner", vec![("first", block.first.0.into()), ("count", block.count.into())]),
        _ => ("owner", Vec::new()),
    }
}

fn describe_history(record: HistoryRecord) -> (&'static str, Fields) {
    let feed = ("feed", record.feed.to_string().into());
    match record.change {
        HistoryChange::Mode(mode) => ("feed-history", vec![feed, ("mode", mode.name().into())]),
        HistoryChange::DropConsumer { holder, released } => {
            ("feed-drop-consumer", vec![feed, ("holder", holder.as_str().into()), ("released", released.0.into())])
        }
        HistoryChange::GiveUpReplicas { holder, replicated, replicas } => {
            let (holder, replicated) = (("holder", holder.as_str().into()), ("replicated", replicated.0.into()));
            ("feed-give-up-replicas", vec![feed, holder, replicated, ("replicas", replicas.into())])
        }
        _ => ("feed-history", vec![feed]),
    }
}

fn describe_feed_change(change: FeedChange) -> (&'static str, Fields) {
    let map_id = |id: u64| ("map", format!("{id:016x}").into());
    let (holder, change) = match change {
        FeedChange::Create(stores) => {
            return ("feed-create", vec![("stores", stores.iter().map(|store| store.as_str()).collect())]);
        }
        FeedChange::Remove => return ("feed-remove", Vec::new()),
        FeedChange::Remap(remap) => {
            let stores = ("stores", remap.stores.iter().map(|store| store.as_str()).collect());
            let gains = ("gains", remap.gains.map(|(store, from)| format!("{store} after {from}")).into());
            return ("feed-remap", vec![map_id(remap.map.id), stores, gains]);
        }
        FeedChange::Holder(name, change) => (("holder", name.as_str().into()), change),
    };
    match change {
        HolderChange::Hold { from, limits } => {
            let from = ("from", from.map(|from| from.to_string()).into());
            ("feed-hold", vec![holder, from, ("age_ms", limits.age_ms.into()), ("bytes_max", limits.bytes.into())])
        }
        HolderChange::Release { to, replicas, confirmed, map } => {
            let to = ("to", to.to_string().into());
            (
                "feed-release",
                vec![holder, to, ("replicas", replicas.into()), ("confirmed", confirmed.into()), map_id(map)],
            )
        }
        HolderChange::Remove => ("feed-remove-holder", vec![holder]),
        HolderChange::SetReplicas(replicas) => ("feed-set-replicas", vec![holder, ("replicas", replicas.into())]),
    }
}

fn describe(event: &Event<IdBytes<'_>>) -> (&'static str, Fields) {
    match event {
        Event::Begin(begin) => {
            let mut fields: Fields = vec![
                ("first", begin.first.0.into()),
                ("count", begin.count.into()),
                ("type", if begin.kind == Kind::Long { "long" } else { "short" }.into()),
                ("snapshot", begin.snapshot.0.into()),
                ("settled", begin.settled.0.into()),
            ];
            if begin.deadline != SequencerTime::NEVER {
                fields.push(("deadline_ms", begin.deadline.0.into()));
            }
            let flags = [(begin.deferred, "deferred"), (begin.detached, "detached")];
            fields.extend(flags.into_iter().filter(|(set, _)| *set).map(|(_, name)| (name, true.into())));
            ("begin", fields)
        }
        Event::Commit { tx, stored } => ("commit", vec![("tx", tx.0.into()), change_ids(*stored)]),
        Event::Refused { tx } => ("refused", vec![("tx", tx.0.into())]),
        Event::Aborted { tx } => ("aborted", vec![("tx", tx.0.into())]),
        Event::Invalidated { tx, cause } => {
            ("invalidated", vec![("tx", tx.0.into()), ("cause", format!("{cause:?}").to_lowercase().into())])
        }
        Event::Finished { first, count } => ("finished", vec![("first", first.0.into()), ("count", (*count).into())]),
        Event::Tick { old_end, new_start } => {
            ("tick", vec![("old_end", old_end.0.into()), ("new_start", new_start.0.into())])
        }
        Event::Window { end } => ("window", vec![("end", end.0.into())]),
        Event::Checkpoint { tx, pointer } => ("checkpoint", vec![("tx", tx.0.into()), ("pointer", pointer.0.into())]),
        Event::Truncate { tx } => ("truncate", vec![("tx", tx.0.into())]),
        Event::TruncateBefore { bound } => ("truncate-before", vec![("bound", bound.0.into())]),
        Event::Reset { floor } => ("reset", vec![("floor", floor.0.into())]),
        Event::Start { boot, first, time } => (
            "start",
            vec![("boot", format!("{boot:016x}").into()), ("first", first.0.into()), ("time_ms", time.0.into())],
        ),
        Event::Stop { next } => ("stop", vec![("next", next.0.into())]),
        Event::StoreRegistered { name, at_ms } => {
            ("store-registered", vec![("name", name.as_str().into()), ("at_ms", (*at_ms).into())])
        }
        Event::StoreCleaned { name, bound, at_ms } => (
            "store-cleaned",
            vec![("name", name.as_str().into()), ("bound", bound.0.into()), ("at_ms", (*at_ms).into())],
        ),
        Event::StoreRemoved { name } => ("store-removed", vec![("name", name.as_str().into())]),
        Event::BatchRecorded { tx, version, batch } => {
            let parts: Vec<Value> = batch
                .parts
                .iter()
                .map(|part| format!("{}: {} bytes", part.store.as_str(), part.writes.len()).into())
                .collect();
            ("batch-recorded", vec![("tx", tx.0.into()), ("version", version.0.into()), ("parts", parts.into())])
        }
        Event::BatchApplied { tx, parts } => ("batch-applied", vec![("tx", tx.0.into()), ("parts", (*parts).into())]),
        Event::BatchAside { tx, is_aside } => {
            ("batch-aside", vec![("tx", tx.0.into()), ("is_aside", (*is_aside).into())])
        }
    }
}
