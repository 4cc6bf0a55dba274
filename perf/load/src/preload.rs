//! Creates the open and invalid transactions that exist before a load starts.

use seriatim_client::Session;
use seriatim_core::{BeginOptions, Status, WritePointer};
use seriatim_net::Embedded;

use crate::blocking_connection::BlockingConnection;
use crate::error::{Error, refused};
use crate::load::Load;
use crate::rng::seed_of;
use crate::target::Target;

/// Keeps the preload's random stream distinct from every connection's keys.
const SEED_INDEX: u64 = u64::MAX - 1;
/// Transactions begun at once; about half of them are invalidated.
const BLOCK: u32 = 2048;

/// Begin options of a load. Its transactions write to no store, so they need not become invalid if this process dies.
pub const BEGIN: BeginOptions =
    BeginOptions { kind: seriatim_core::Kind::Short, timeout_ms: None, deferred: true, detached: false };

/// Begin options of transactions that stay open for the whole run.
pub(crate) fn begin_for(load: &Load) -> BeginOptions {
    BeginOptions { timeout_ms: u64::try_from(load.at_most().as_millis()).ok(), ..BEGIN }
}

/// Selects about half of each block for invalidation, up to `wanted` in total.
struct Choice {
    rng: fastrand::Rng,
    wanted: usize,
}

impl Choice {
    fn of(load: &Load) -> Choice {
        Choice { rng: fastrand::Rng::with_seed(seed_of(load.seed, SEED_INDEX)), wanted: load.invalidated as usize }
    }

    /// The ones to invalidate, and the ones to abort.
    fn split(&mut self, block: Vec<WritePointer>, so_far: usize) -> (Vec<WritePointer>, Vec<WritePointer>) {
        let mut left = self.wanted - so_far;
        block.into_iter().partition(|_| {
            let is_chosen = left > 0 && self.rng.bool();
            left -= usize::from(is_chosen);
            is_chosen
        })
    }
}

/// The preloaded transactions on a server, and the connection that owns them.
#[derive(Debug, Default)]
pub(crate) struct Preload {
    connection: Option<BlockingConnection>,
    held: Vec<WritePointer>,
    invalid: Vec<WritePointer>,
}

impl Preload {
    /// Creates the transactions that `load` asks for, if any.
    pub fn make(load: &Load, target: &Target) -> Result<Preload, Error> {
        let mut preload = Preload::default();
        if load.held == 0 && load.invalidated == 0 {
            return Ok(preload);
        }
        let connection = preload.connection.insert(BlockingConnection::connect(target)?);
        // Invalidate first, so that the held transactions are not open during this phase.
        let mut choice = Choice::of(load);
        while preload.invalid.len() < choice.wanted {
            let block = connection.begin(BEGIN, BLOCK)?;
            let (chosen, others) = choice.split(block, preload.invalid.len());
            connection.each(&others, Session::abort)?;
            connection.each(&chosen, Session::invalidate)?;
            preload.invalid.extend(chosen);
        }
        preload.held = connection.begin(begin_for(load), load.held)?;
        Ok(preload)
    }

    /// Removes the preloaded transactions from the server.
    pub fn clear(&mut self) -> Result<(), Error> {
        let Some(connection) = &mut self.connection else { return Ok(()) };
        connection.each(&self.held, Session::abort)?;
        connection.each(&self.invalid, Session::truncate)
    }
}

/// Preloads an embedded sequencer. No cleanup follows, since the sequencer ends with the run.
pub(crate) fn make_embedded(load: &Load, sequencer: &Embedded) -> Result<(), Error> {
    let begin = |options: &BeginOptions, count: u32| -> Result<Vec<WritePointer>, Error> {
        let begun = sequencer.begin_many(options, count).map_err(refused)?;
        Ok((0..u64::from(count)).map(|index| WritePointer(begun.first.0 + index)).collect())
    };
    let (mut choice, mut invalid) = (Choice::of(load), 0);
    while invalid < choice.wanted {
        let (chosen, others) = choice.split(begin(&BEGIN, BLOCK)?, invalid);
        for tx in others {
            let _: Status = sequencer.abort_after_rollback(tx).map_err(refused)?;
        }
        for tx in &chosen {
            sequencer.invalidate(*tx).map_err(refused)?;
        }
        invalid += chosen.len();
    }
    let mut left = load.held;
    while left > 0 {
        let count = left.min(BLOCK);
        begin(&begin_for(load), count)?;
        left -= count;
    }
    Ok(())
}
