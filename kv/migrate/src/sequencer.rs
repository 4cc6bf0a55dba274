//! The sequencer of an old database, which alone knows which transactions have committed.

use std::cell::Cell;
use std::path::Path;
use std::sync::Arc;

use seriatim_client::Client;
use seriatim_core::feed::{FeedError, FeedReply, FeedRequest};
use seriatim_core::{Published, Snapshot};
use seriatim_engine::{Embedded, EmbeddedError, Options, SavedState, StartError};
use seriatim_kv::BoxError;
use seriatim_wire::SequencerId;

use crate::error::Error;

pub(crate) struct Sequencer {
    pub id: SequencerId,
    /// The registry, the outcomes and the pending batches.
    pub state: Published,
    pub snapshot: Arc<Snapshot>,
    access: Access,
}

enum Access {
    Server(Client),
    /// It runs on a copy of an embedded database's log, whose programs have ended.
    Copy(Embedded),
}

fn failed(error: impl Into<BoxError>) -> Error {
    Error::Sequencer(error.into())
}

impl Sequencer {
    /// Reads the state of a running server.
    pub fn of_server(client: Client) -> Result<Sequencer, Error> {
        let mut image = Vec::new();
        client.dump_image(&mut image).map_err(failed)?;
        let SavedState { store: id, published: mut state, .. } = SavedState::read(&image).map_err(failed)?;
        Ok(Sequencer { id, snapshot: state.next_snapshot(), state, access: Access::Server(client) })
    }

    /// Starts a sequencer in `log`, which that changes.
    pub fn of_copy(log: &Path, options: &Options) -> Result<Sequencer, StartError> {
        let recovered = Cell::new(None);
        let embedded = Embedded::open_if(log, options, &|state, _| {
            recovered.set(Some(state.clone()));
            Ok(())
        });
        let embedded = embedded?;
        let state = recovered.take().expect("an opening checks the state");
        // Only the start has declared invalid what a crash has left without an outcome.
        Ok(Sequencer {
            id: embedded.sequencer_id(),
            state,
            snapshot: embedded.snapshot(),
            access: Access::Copy(embedded),
        })
    }

    /// Whether an open transaction may still commit.
    pub fn has_clients(&self) -> bool {
        matches!(self.access, Access::Server(_))
    }

    /// Sends a request that only reads. The inner error is the sequencer's answer.
    pub fn feed(&self, request: FeedRequest) -> Result<Result<FeedReply, FeedError>, Error> {
        match &self.access {
            Access::Server(client) => match client.feed(&request) {
                Err(seriatim_client::Error::Feed(refusal)) => Ok(Err(refusal)),
                reply => reply.map(Ok).map_err(failed),
            },
            Access::Copy(embedded) => match embedded.feed(request) {
                Err(EmbeddedError::Refused(refusal)) => Ok(Err(refusal)),
                reply => reply.map(Ok).map_err(failed),
            },
        }
    }
}
