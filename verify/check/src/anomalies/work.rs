//! The client workload: four kinds of transaction on a few heavily contended keys.
//!
//! | kind | does | would show |
//! |---|---|---|
//! | append | reads lists and writes them longer | lost updates, read skew |
//! | fork | writes one side of a pair without reading it | |
//! | look | reads both sides of all those pairs in one snapshot | long forks |
//! | skew | reads a pair and writes one side of it | write skew, where it is serializable |
//!
//! The checker only uses the writer of each version that was read, so the values are placeholders.

use seriatim_history::{Isolation, Outcome, Overwrite, Read, Row};
use seriatim_kv::{Entry, Error, Table};

use crate::clients::record;
use crate::clients::{ClientArgs, Message, Worker};

/// Number of lists, and of pairs of each kind.
const LISTS: u8 = 12;
const PAIRS: u8 = 4;

/// The keys of one transaction. All reads precede the writes.
struct Plan {
    label: &'static str,
    isolation: Isolation,
    reads: Vec<String>,
    writes: Vec<String>,
}

impl Plan {
    fn draw(random: &mut fastrand::Rng, writes_twice: bool) -> Plan {
        let isolation = if random.bool() { Isolation::Serializable } else { Isolation::Snapshot };
        let side =
            |pair: &str, number: u8, side: bool| format!("{pair} {number} {}", if side { "left" } else { "right" });
        let pair = random.u8(..PAIRS);
        let sides = |kind: &str| [true, false].map(|one| side(kind, pair, one)).to_vec();
        match random.u8(..8) {
            0 | 1 if !writes_twice => {
                let keys = (0..PAIRS).flat_map(|pair| [true, false].map(|one| side("fork", pair, one)));
                Plan { label: "look", isolation: Isolation::Snapshot, reads: keys.collect(), writes: Vec::new() }
            }
            2 | 3 if !writes_twice => {
                Plan { label: "fork", isolation, reads: Vec::new(), writes: vec![side("fork", pair, random.bool())] }
            }
            4 | 5 if !writes_twice => {
                Plan { label: "skew", isolation, reads: sides("skew"), writes: vec![side("skew", pair, random.bool())] }
            }
            _ => {
                let (first, count) = (random.u8(..LISTS), if writes_twice { 2 } else { random.u8(1..=3) });
                let lists: Vec<String> = (0..count).map(|next| format!("list {}", (first + next) % LISTS)).collect();
                Plan { label: "append", isolation, reads: lists.clone(), writes: lists }
            }
        }
    }
}

/// Runs transactions until told to quit.
pub fn run(args: &ClientArgs) -> seriatim_console::output::Outcome {
    let table = Table::new("few");
    let mut random = fastrand::Rng::with_seed(args.seed);
    let work = |worker: &Worker, _, halts| {
        let plan = Plan::draw(&mut random, halts);
        let done = if plan.writes.is_empty() { read_only(worker, &table, &plan) } else { write(worker, &table, &plan) };
        match done {
            // The history records the outcome as unknown.
            Err(Error::Unknown { .. }) => Ok(()),
            // A read-only transaction while the server is down.
            Err(error) if error.is_retryable() => Ok(()),
            done => done,
        }
    };
    Worker::new(args, "anomalies")?.run(work)
}

fn write(worker: &Worker, table: &Table, plan: &Plan) -> Result<(), Error> {
    let isolation = match plan.isolation {
        Isolation::Snapshot => seriatim_kv::Isolation::Snapshot,
        Isolation::Serializable => seriatim_kv::Isolation::Serializable,
    };
    let done = worker.db.run_with(worker.options_for(isolation), |tx| {
        let mut reads = Vec::new();
        for key in &plan.reads {
            reads.push(read(key, tx.entry(table, key.as_bytes())?.as_ref()));
        }
        let replaced = |read: &Read| Some(Overwrite { key: read.key.clone(), writer: read.writer? });
        worker.recorder.moves(tx.write_pointer(), || Row {
            label: Some(plan.label.into()),
            isolation: plan.isolation,
            // The first committer wins, so the version that was read is the one overwritten.
            overwrites: reads.iter().filter(|read| plan.writes.contains(&read.key)).filter_map(replaced).collect(),
            reads,
            writes: plan.writes.clone(),
            ..Row::default()
        });
        plan.writes.iter().try_for_each(|key| tx.put(table, key.as_bytes(), b"longer"))
    });
    done.map(|_| ())
}

/// Reads in one snapshot, without a transaction.
fn read_only(worker: &Worker, table: &Table, plan: &Plan) -> Result<(), Error> {
    let sent = record::now();
    let view = worker.db.snapshot()?;
    let begin = record::since(sent);
    let reads = plan.reads.iter().map(|key| Ok(read(key, view.entry(table, key.as_bytes())?.as_ref())));
    let row = Row {
        label: Some(plan.label.into()),
        begin,
        snapshot: Some(record::point(view.snapshot())),
        reads: reads.collect::<Result<_, Error>>()?,
        outcome: Outcome::Committed,
        ..Row::default()
    };
    Message::Closed(Box::new(row)).send();
    Ok(())
}

fn read(key: &str, entry: Option<&Entry>) -> Read {
    Read { key: key.to_string(), writer: entry.and_then(|entry| entry.version).map(|version| version.0), seq: None }
}
