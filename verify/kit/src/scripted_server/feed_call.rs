//! One commit with writes or request about feeds to a scripted server, which keeps no feeds.

use seriatim_core::feed::{FeedError, FeedReply};
use seriatim_wire::feed::{self, FeedOp};
use seriatim_wire::{ErrorReply, reply};

use super::call::{Verdict, commit};
use crate::sequencer::TestSequencer;

/// As [`Call`](super::Call). Serving it decides a commit as a plain one, and answers any other request as done.
pub struct FeedCall<'a> {
    /// Its kind.
    pub op: FeedOp,
    /// Its contents.
    pub request: feed::Call<'a>,
    /// The ID for its reply.
    pub id: u64,
    /// The bytes for the client.
    pub out: &'a mut Vec<u8>,
    pub(super) sequencer: &'a TestSequencer,
}

impl FeedCall<'_> {
    /// Refuses the request, or each of its commits.
    pub fn refuse(&mut self, error: FeedError) -> Verdict {
        match &self.request {
            feed::Call::Commit(items) => {
                feed::commit_reply(self.out, self.id, items.clone().map(|_| Err(error.clone())))
            }
            _ => feed::reply(self.out, self.id, &Err(error)),
        }
        Verdict::Done
    }

    /// Carries out a verdict. False if the connection must close.
    pub(super) fn finish(&mut self, verdict: Verdict) -> bool {
        match verdict {
            Verdict::Serve => serve(&self.request, self.sequencer, self.id, self.out),
            Verdict::Done | Verdict::Close => {}
            Verdict::ServeAndClose => serve(&self.request, self.sequencer, self.id, &mut Vec::new()),
            Verdict::Error(code) => reply::error(self.out, self.id, &ErrorReply::new(code, "scripted")),
            Verdict::Overloaded(full) => _ = self.refuse(full.into()),
        }
        !matches!(verdict, Verdict::Close | Verdict::ServeAndClose)
    }
}

fn serve(request: &feed::Call<'_>, sequencer: &TestSequencer, id: u64, out: &mut Vec<u8>) {
    match request {
        feed::Call::Commit(items) => {
            feed::commit_reply(out, id, items.clone().map(|(item, _)| Ok(commit(sequencer, &item)?)));
        }
        _ => feed::reply(out, id, &Ok(FeedReply::Done)),
    }
}
