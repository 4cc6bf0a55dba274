//! `seriatim feed`: the feeds of logged databases, and their holders.

mod delivery;
mod follow;
mod line;
pub mod list;

use std::error::Error;
use std::path::PathBuf;

use clap::{Args, Subcommand};
use serde_json::json;
use seriatim_console::output::{Outcome, OutputArgs, quoted};
use seriatim_console::target::TargetArgs;
use seriatim_core::feed::{FeedError, FeedId, FeedPosition, FeedReply, FeedRequest, HolderInfo, HolderKind, Release};
use seriatim_core::{Runs, StoreName};
use seriatim_database::stores::{History, Place, Sequencer};

use crate::confirm::ConfirmArgs;

#[derive(Subcommand)]
pub enum FeedCommand {
    /// List the feeds, and the stores and consumers that hold their entries
    Ls(SequencerArgs),
    /// Print a database's committed transactions in order, as JSON lines; exit code 3 if the feed no longer has them
    #[command(after_help = "Examples:\n  seriatim feed follow --stores bank.toml\n  \
        seriatim feed follow --stores bank.toml --holder audit >> audit.jsonl\n  \
        seriatim feed follow --stores bank.toml --from 5f0c1e9a7b3d2c41:7 --once")]
    Follow(follow::FollowArgs),
    /// Acknowledge that a consumer has processed the feed up to a position
    Ack(AckArgs),
    /// Remove a consumer, and release the entries that it holds
    RemoveConsumer(RemoveConsumerArgs),
    /// Set the number of replicas that a store has, after one is gone for good
    SetReplicas(SetReplicasArgs),
    /// Remove the feed of a database that is no longer used
    Remove(RemoveArgs),
}

/// A server or an embedded database, and the output format.
#[derive(Args)]
pub struct SequencerArgs {
    /// Directory of an embedded database, in place of a server. No program may have it open
    #[arg(long, value_name = "DIR", conflicts_with = "addr")]
    data: Option<PathBuf>,
    #[command(flatten)]
    target: TargetArgs,
    #[command(flatten)]
    output: OutputArgs,
}

/// Makes a request about feeds.
pub type Ask<'a> = dyn Fn(FeedRequest) -> Result<FeedReply, Box<dyn Error>> + 'a;

impl SequencerArgs {
    fn open(&self) -> Result<Box<Ask<'static>>, Box<dyn Error>> {
        let Some(data) = &self.data else {
            let client = self.target.connect_timed()?;
            return Ok(Box::new(move |request| Ok(client.feed(&request)?)));
        };
        let (_, sequencer) = Place::embedded(data)?.open_unchecked(History::ReadOnly)?;
        Ok(Box::new(move |request| sequencer.feed(request)))
    }

    /// As [`SequencerArgs::open`], with the runs whose marks a reader's positions have.
    fn open_with_runs(&self) -> Result<(Box<Ask<'static>>, Runs), Box<dyn Error>> {
        let sequencer = match &self.data {
            Some(data) => Place::embedded(data)?.open_unchecked(History::ReadOnly)?.1,
            None => Sequencer::Served(self.target.find()?),
        };
        let entries = match &sequencer {
            Sequencer::Embedded(embedded) => embedded.registry()?,
            Sequencer::Served(client) => client.registry()?.unwrap_or_default(),
        };
        let runs = Runs::of(entries.iter().map(|(name, _)| name));
        Ok((Box::new(move |request| sequencer.feed(request)), runs))
    }
}

#[derive(Args)]
struct HolderArgs {
    /// Name, as `seriatim feed ls` shows it
    #[arg(value_parser = crate::store::name)]
    name: StoreName,
    /// The feed, if several have a holder of this name
    #[arg(long, value_name = "ID", value_parser = feed_id)]
    feed: Option<FeedId>,
    #[command(flatten)]
    common: SequencerArgs,
}

#[derive(Args)]
pub struct AckArgs {
    #[command(flatten)]
    holder: HolderArgs,
    /// The position in a line of `seriatim feed follow`
    position: FeedPosition,
}

#[derive(Args)]
pub struct RemoveConsumerArgs {
    #[command(flatten)]
    holder: HolderArgs,
    #[command(flatten)]
    confirm: ConfirmArgs,
}

#[derive(Args)]
pub struct SetReplicasArgs {
    #[command(flatten)]
    holder: HolderArgs,
    /// Number of replicas, without the primary. It rises by itself when more are connected
    replicas: u32,
    #[command(flatten)]
    confirm: ConfirmArgs,
}

#[derive(Args)]
pub struct RemoveArgs {
    /// The feed, as `seriatim feed ls` shows it
    #[arg(value_name = "ID", value_parser = feed_id)]
    feed: FeedId,
    #[command(flatten)]
    common: SequencerArgs,
    #[command(flatten)]
    confirm: ConfirmArgs,
}

fn feed_id(text: &str) -> Result<FeedId, &'static str> {
    let number = u64::from_str_radix(text, 16).ok().filter(|_| text.len() == 16);
    number.map(FeedId).ok_or("a feed's ID has 16 hexadecimal digits, as `seriatim feed ls` shows it")
}

/// Runs a command.
pub fn run(command: &FeedCommand) -> Outcome {
    match command {
        FeedCommand::Ls(args) => list::run(args),
        FeedCommand::Follow(args) => follow::run(args),
        FeedCommand::Ack(args) => acknowledge(args),
        FeedCommand::RemoveConsumer(args) => remove_consumer(args),
        FeedCommand::SetReplicas(args) => set_replicas(args),
        FeedCommand::Remove(args) => remove(args),
    }
}

impl HolderArgs {
    /// The one store or consumer of this name, and its feed.
    fn find(&self, ask: &Ask<'_>, is_store: bool) -> Result<(FeedId, HolderInfo), Box<dyn Error>> {
        let is_named = |holder: &HolderInfo| {
            holder.name == self.name && matches!(holder.kind, HolderKind::Store { .. }) == is_store
        };
        let feeds = list::feeds(ask, self.feed)?.into_iter();
        let mut found = feeds.filter_map(|feed| Some((feed.feed, feed.holders.into_iter().find(is_named)?)));
        let what = format!("{} {}", if is_store { "store" } else { "consumer" }, quoted(self.name.as_str()));
        match (found.next(), found.next()) {
            (Some(found), None) => Ok(found),
            (None, _) => Err(format!("found no {what}: `seriatim feed ls` lists the holders").into()),
            (Some((one, _)), Some((other, _))) => {
                Err(format!("the feeds {one} and {other} both have a {what}: choose one with --feed").into())
            }
        }
    }

    fn finish(&self, feed: FeedId, done: &str) -> Outcome {
        let report = json!({ "done": true, "feed": feed.to_string(), "name": self.name.as_str() });
        self.common.output.finish(&report, |_, out| writeln!(out, "feed {feed}: {} {done}", quoted(self.name.as_str())))
    }
}

fn acknowledge(AckArgs { holder, position }: &AckArgs) -> Outcome {
    let (ask, runs) = holder.common.open_with_runs()?;
    let (feed, HolderInfo { name, .. }) = holder.find(&ask, false)?;
    // The sequencer ignores marks, and would take an undone position for the commit that has its number now.
    for info in list::feeds(&ask, Some(feed))? {
        runs.check(*position, info.timeline)?;
    }
    ask(FeedRequest::Release(Release { feed, holder: name, to: *position, replicas: 0, confirmed: 0, map: 0 }))?;
    // The command cannot refuse such a name, which a plain follower may have too.
    if holder.name.as_str().ends_with(seriatim_kv::hosted::HOLDER_SUFFIX) {
        tracing::warn!(
            "the function of `consume` may never get the commits up to this position. To start over, stop the \
             consumer, run `seriatim tables remove-consumer` with this name, and empty the tables of its effects"
        );
    }
    holder.finish(feed, &format!("holds no entry up to {position}"))
}

fn remove_consumer(RemoveConsumerArgs { holder, confirm }: &RemoveConsumerArgs) -> Outcome {
    let ask = holder.common.open()?;
    let (feed, HolderInfo { name, bytes, .. }) = holder.find(&ask, false)?;
    let what = format!(
        "consumer {} of feed {feed} would lose its position, and the {bytes} bytes of entries that it has not acknowledged",
        quoted(name.as_str())
    );
    if let Some(outcome) = confirm.unless_confirmed(&what, holder.common.output) {
        return outcome;
    }
    ask(FeedRequest::RemoveHolder { feed, holder: name })?;
    if holder.name.as_str().ends_with(seriatim_kv::hosted::HOLDER_SUFFIX) {
        let done = "is removed, but the tables still have its position, and it owns the tables that it rebuilds: run \
             `seriatim tables remove-consumer` with this name";
        return holder.finish(feed, done);
    }
    holder.finish(feed, "is removed")
}

fn set_replicas(SetReplicasArgs { holder, replicas, confirm }: &SetReplicasArgs) -> Outcome {
    let ask = holder.common.open()?;
    let (feed, HolderInfo { name, .. }) = holder.find(&ask, true)?;
    let what = format!(
        "feed {feed} would count on {replicas} replicas of store {}; any other replica that is promoted is refused once the \
         history has passed it",
        quoted(name.as_str())
    );
    if let Some(outcome) = confirm.unless_confirmed(&what, holder.common.output) {
        return outcome;
    }
    ask(FeedRequest::SetReplicas { feed, holder: name, replicas: *replicas })?;
    holder.finish(feed, &format!("has {}", list::replicas(*replicas)))
}

fn remove(&RemoveArgs { feed, ref common, confirm }: &RemoveArgs) -> Outcome {
    let ask = common.open()?;
    let found = list::feeds(&ask, Some(feed))?.pop().ok_or(FeedError::UnknownFeed(feed))?;
    let holders: Vec<String> = found.holders.iter().map(|holder| quoted(holder.name.as_str())).collect();
    let what = format!(
        "feed {feed} would be removed with {} bytes of entries, and its database could never be used again; its holders are {}",
        found.bytes,
        holders.join(", ")
    );
    if let Some(outcome) = confirm.unless_confirmed(&what, common.output) {
        return outcome;
    }
    ask(FeedRequest::Remove(feed))?;
    common.output.finish(&json!({ "done": true, "feed": feed.to_string() }), |_, out| {
        writeln!(out, "removed feed {feed}")?;
        writeln!(out, "next:  remove the registration of its database, which `seriatim store ls` shows")
    })
}
