//! The consumer process of `check feed`. It prints a line for each transaction, and then acknowledges it.
//!
//! A pipe keeps what a killed process wrote, so the check plays the consumer's durable state. A line that was cut off counts as
//! not received.

use std::io::{self, BufRead, BufReader, Write};
use std::process::Stdio;
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use seriatim_client::ClientOptions;
use seriatim_console::output::{Outcome, chain};
use seriatim_core::StoreName;
use seriatim_core::feed::{FeedError, FeedPosition, HolderLimits};
use seriatim_kit::Process;
use seriatim_kv::{ChangeKind, Committed, Db, Error, FollowOptions};

use super::replica::{Effect, Received, Replica, digest};
use crate::clients::record;
use crate::error::{CheckError, doing};
use crate::harness::server::{connect, open_log};
use crate::harness::stores::open_shards;
use crate::harness::threads::lock;
use crate::harness::{Harness, child_process};

const POLL_WAIT: Duration = Duration::from_secs(1);
/// An acknowledgement waits for a sync, so a consumer that minds its lag makes few.
const ACKNOWLEDGE_EVERY: Duration = Duration::from_secs(1);

/// A sequencer's default size limit for a consumer.
pub const HOLDER_BYTES: u64 = 64 << 20;

/// The limits of a holder of this size, with the default age.
pub fn limits(bytes: u64) -> Option<HolderLimits> {
    Some(HolderLimits { age_ms: 3_600_000, bytes })
}

/// Arguments of the consumer process, which the check starts itself.
#[derive(Clone, Debug, clap::Args)]
pub struct ConsumerArgs {
    /// The sequencer.
    #[arg(long)]
    server: String,
    /// The store, as NAME=URL.
    #[arg(long)]
    shard: Vec<String>,
    /// The consumer's name.
    #[arg(long)]
    holder: String,
    /// The size limit of its holder.
    #[arg(long)]
    bytes: u64,
    /// The position up to which everything was received.
    #[arg(long)]
    after: FeedPosition,
    /// Resume at the holder's position, and skip what was received already.
    #[arg(long)]
    by_holder: bool,
}

/// What the process prints.
#[derive(Serialize, Deserialize)]
enum Line {
    Received(Received),
    /// It is about to acknowledge this commit number, which may be past entries that a consumer does not get, such as folds.
    Progress(u64),
    /// It was told that it came too late.
    Dropped,
    Failed(String),
}

/// Follows the feed until it is killed.
pub fn run(args: &ConsumerArgs) -> Outcome {
    let db = open_shards(&args.shard, connect(&args.server, ClientOptions::default())?)?;
    let holder = StoreName::new(&args.holder)?;
    let Err(mut error) = follow(&db, holder.clone(), args);
    // A poll knows only its position. The holder says why the entries are gone.
    if matches!(error, Error::Feed(FeedError::BeforeTail { .. })) {
        error = db.follow(FollowOptions { holder: Some(holder), ..FollowOptions::default() }).err().unwrap_or(error);
    }
    print(&[match &error {
        Error::Feed(FeedError::Dropped { .. }) => Line::Dropped,
        error => Line::Failed(chain(error)),
    }])?;
    Err(error.into())
}

fn follow(db: &Db, holder: StoreName, args: &ConsumerArgs) -> Result<std::convert::Infallible, Error> {
    let after = (!args.by_holder).then_some(args.after);
    let mut follower = db.follow(FollowOptions { holder: Some(holder), after, limits: limits(args.bytes) })?;
    let (mut repeats, mut acknowledge_at) = (args.by_holder, Instant::now());
    loop {
        let (polled, at) = (follower.poll(POLL_WAIT)?, record::now());
        let new = polled.iter().filter(|committed| {
            repeats &= committed.position.csn <= args.after.csn;
            !repeats
        });
        print(&new.map(|committed| Line::Received(summarise(committed, at))).collect::<Vec<_>>())
            .map_err(Error::abort)?;
        if Instant::now() >= acknowledge_at {
            print(&[Line::Progress(follower.position().csn.0)]).map_err(Error::abort)?;
            follower.acknowledge(follower.position())?;
            acknowledge_at = Instant::now() + ACKNOWLEDGE_EVERY;
        }
    }
}

fn summarise(committed: &Committed, at: u64) -> Received {
    let changes = committed.changes.iter().map(|change| {
        let effect = match &change.kind {
            ChangeKind::Put(value) => Effect::Put(digest(value)),
            ChangeKind::Delete => Effect::Delete,
            ChangeKind::Add(amount) => Effect::Add(*amount),
        };
        (change.table.clone(), change.key.clone(), effect)
    });
    let (csn, tx, messages) = (committed.position.csn.0, committed.tx.0, committed.messages.len());
    Received { csn, tx, at, changes: changes.collect(), messages }
}

fn print(lines: &[Line]) -> io::Result<()> {
    let text: String = lines.iter().map(|line| serde_json::to_string(line).expect("numbers and text") + "\n").collect();
    io::stdout().write_all(text.as_bytes())
}

/// A running consumer process.
pub struct Consumer {
    pub process: Process,
    replica: Arc<Mutex<Replica>>,
    /// Returns the line with which the process gave up.
    listener: Option<JoinHandle<Option<Line>>>,
}

impl Consumer {
    /// Starts one that goes on from the replica's position, and adds to the replica.
    pub fn start(
        harness: &Harness,
        shard: &str,
        (holder, bytes): (&StoreName, u64),
        replica: &Arc<Mutex<Replica>>,
        by_holder: bool,
    ) -> Result<Consumer, CheckError> {
        let (log, after) = (open_log(&harness.directory.join("consumers.log"))?, lock(replica).position.to_string());
        let started = child_process::start(|command| {
            command.args(["check", "feed-consumer", "--server", harness.servers.addresses(), "--shard", shard]);
            command
                .args(["--holder", holder.as_str(), "--bytes", &bytes.to_string(), "--after", &after])
                .args(by_holder.then_some("--by-holder"));
            command.stdout(Stdio::piped()).stderr(log)
        });
        let mut process = started.map_err(doing("start a consumer"))?;
        let (output, shared) = (process.stdout.take().expect("the stream is piped"), replica.clone());
        let listener = thread::spawn(move || {
            for line in BufReader::new(output).lines() {
                match serde_json::from_str(&line.ok()?).ok()? {
                    Line::Received(received) => lock(&shared).apply(received),
                    Line::Progress(csn) => lock(&shared).advance(csn),
                    last => return Some(last),
                }
            }
            None
        });
        Ok(Consumer { process, replica: replica.clone(), listener: Some(listener) })
    }

    /// Waits until the replica has reached a commit number.
    pub fn wait_for(&mut self, harness: &Harness, csn: u64) -> Result<(), CheckError> {
        let has_arrived = || lock(&self.replica).position.csn.0 >= csn;
        harness.wait_until("the consumer receives nothing", || has_arrived() || self.has_ended())?;
        if has_arrived() {
            return Ok(());
        }
        Err(CheckError::Client {
            number: 0,
            why: format!("the consumer {}", self.why_it_ended().unwrap_or("was dropped".into())),
        })
    }

    pub fn has_ended(&self) -> bool {
        self.listener.as_ref().is_none_or(JoinHandle::is_finished)
    }

    /// Kills it, if it runs, and waits until the replica has all its lines.
    pub fn end(&mut self) {
        self.why_it_ended();
    }

    /// As [`Consumer::end`]. `None` if it was told that it had been dropped.
    pub fn why_it_ended(&mut self) -> Option<String> {
        self.process.end();
        match self.listener.take().and_then(|listener| listener.join().ok()?) {
            Some(Line::Dropped) => None,
            Some(Line::Failed(why)) => Some(format!("failed: {why}")),
            _ => Some("ended without an error".into()),
        }
    }
}
