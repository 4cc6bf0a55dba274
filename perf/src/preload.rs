//! What a load finds: transactions that are held open, and ones that were invalidated.

use seriatim_client::Session;
use seriatim_core::{BeginOptions, Status, WritePointer};
use seriatim_net::Embedded;

use crate::blocking_connection::Conversation;
use crate::embedded_driver::refused;
use crate::error::Error;
use crate::load::Load;
use crate::rng::seed_of;
use crate::target::Target;

/// The random numbers of the backdrop are others than those of any connection's keys.
const SEED_INDEX: u64 = u64::MAX - 1;
/// Transactions that are begun at once, of which about every second is invalidated.
const BLOCK: u32 = 2048;

/// What transactions of the load ask for. No store hears of their writes, so losing this process is no reason to keep
/// anything of them excluded.
pub(crate) const BEGIN: BeginOptions =
    BeginOptions { kind: seriatim_core::Kind::Short, timeout_ms: None, deferred: true, detached: false };

/// What transactions ask for that live as long as the run.
pub(crate) fn begin_for(load: &Load) -> BeginOptions {
    BeginOptions { timeout_ms: u64::try_from(load.at_most().as_millis()).ok(), ..BEGIN }
}

/// Which of a block of transactions are invalidated: about every second, and no more than are wanted.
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

/// The backdrop of a run on a server, on a connection of its own.
#[derive(Debug, Default)]
pub(crate) struct Backdrop {
    conversation: Option<Conversation>,
    held: Vec<WritePointer>,
    invalid: Vec<WritePointer>,
}

impl Backdrop {
    /// Makes it, if the load wants any.
    pub fn make(load: &Load, target: &Target) -> Result<Backdrop, Error> {
        let mut backdrop = Backdrop::default();
        if load.held == 0 && load.invalidated == 0 {
            return Ok(backdrop);
        }
        let conversation = backdrop.conversation.insert(Conversation::connect(target)?);
        // First what is over soon, so that what is held is no part of it.
        let mut choice = Choice::of(load);
        while backdrop.invalid.len() < choice.wanted {
            let block = conversation.begin(BEGIN, BLOCK)?;
            let (chosen, others) = choice.split(block, backdrop.invalid.len());
            conversation.each(&others, Session::abort)?;
            conversation.each(&chosen, Session::invalidate)?;
            backdrop.invalid.extend(chosen);
        }
        backdrop.held = conversation.begin(begin_for(load), load.held)?;
        Ok(backdrop)
    }

    /// Takes it away again.
    pub fn clear(&mut self) -> Result<(), Error> {
        let Some(conversation) = &mut self.conversation else { return Ok(()) };
        conversation.each(&self.held, Session::abort)?;
        conversation.each(&self.invalid, Session::truncate)
    }
}

/// Makes the backdrop of a sequencer in this process, which goes with it.
pub(crate) fn make_embedded(load: &Load, sequencer: &Embedded) -> Result<(), Error> {
    let begin = |options: &BeginOptions, count: u32| -> Result<Vec<WritePointer>, Error> {
        let begun = sequencer.begin_many(options, count).map_err(refused)?;
        Ok((0..u64::from(count)).map(|index| WritePointer(begun.first.0 + index)).collect())
    };
    let (mut choice, mut invalid) = (Choice::of(load), 0);
    while invalid < choice.wanted {
        let (chosen, others) = choice.split(begin(&BEGIN, BLOCK)?, invalid);
        for tx in others {
            let _: Status = sequencer.abort(tx).map_err(refused)?;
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
