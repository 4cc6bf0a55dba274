//! The admission of a request that begins a transaction, and the choice of the work queue in which that begin waits.

use seriatim_core::Isolation;
use seriatim_kv::hosted::Start;
use seriatim_wire::tables::{Action, Begin, Failure, Keys, Part};

use super::{Dispatcher, RunId, SMALL_BYTES, has_long_timeout, label};
use crate::failure::again;
use crate::job::{ClientRun, Request, Work};
use crate::lanes::Lane;

/// The single keys that a request reads, by table.
fn keys_read<'a>(action: &'a Action<'a>) -> impl Iterator<Item = &'a Keys<'a>> {
    let plain = if let Action::Get(keys) | Action::Count(keys) = action { Some(keys) } else { None };
    let parts = if let Action::Query(parts) = action { &parts[..] } else { &[] };
    plain.into_iter().chain(parts.iter().filter_map(|part| match part {
        Part::Values(keys) | Part::Counters(keys) => Some(keys),
        _ => None,
    }))
}

impl<'h> Dispatcher<'h> {
    /// Prepares the work for a request that begins a transaction. Fails if the server has no room for another
    /// transaction. That also holds for a single read that has to wait, because it may turn out to need a transaction.
    pub(super) fn begin(
        &mut self,
        request: &Request<'_>,
        begin: &Begin<'_>,
        action: &Action<'_>,
        work: &mut Work<'h>,
    ) -> Result<(), Failure> {
        self.check_memory(request, 0)?;
        self.check_open(request)?;
        work.start = Some(self.start_of(request, begin));
        if work.is_single {
            return Ok(());
        }
        // Each client numbers its own transaction functions (call sites), so the session tells those of two clients
        // apart.
        let site = begin.site ^ self.clients[&request.connection].session;
        let run_id = RunId { connection: request.connection, number: begin.run };
        let failed_run = if self.failed_runs.is_empty() { None } else { self.failed_runs.remove(&run_id) };
        let is_patient = (!self.sent_back.is_empty() && self.sent_back.remove(&run_id).is_some())
            || failed_run.as_ref().is_some_and(|failed_run| failed_run.is_patient);
        let attempts = match failed_run {
            Some(failed_run) => failed_run.attempts,
            // If a transaction that may write and retry first reads a hot key, even its first attempt waits in that
            // key's queue.
            None => {
                let may_wait = begin.run != 0 && !begin.is_once;
                let may_queue = |read: &&Keys<'_>| {
                    may_wait && request.limited().is_none_or(|limited| limited.may_queue(read.table))
                };
                self.host.run(site, keys_read(action).filter(may_queue))
            }
        };
        work.lane = if attempts.turn().is_some() {
            Lane::Queue
        } else if request.bytes > SMALL_BYTES || has_long_timeout(begin) {
            Lane::Alone
        } else {
            Lane::Begin
        };
        let label = work.start.as_ref().and_then(|start| start.label.clone());
        work.run = Some(Box::new(ClientRun { number: begin.run, attempts, label, is_patient, half_time: None }));
        Ok(())
    }

    /// Fails if the server or the request's connection has no room for another transaction.
    #[inline]
    pub(super) fn check_open(&self, request: &Request<'_>) -> Result<(), Failure> {
        let client = &self.clients[&request.connection];
        let max = self.limits.open_max;
        // Both counts are upper bounds. Any unanswered request may be about to open a transaction, and a
        // transaction whose abort waits is still open at the sequencer.
        let open_in_server = self.open + self.pending + self.lanes.waiting_in(Lane::Abort);
        let open_in_connection = client.transactions.len() + client.pending;
        if open_in_server >= max || open_in_connection >= max.div_ceil(2) {
            return Err(again(format!(
                "too many transactions are open: the limit is {max}, and half of it for a connection"
            )));
        }
        Ok(())
    }

    /// The options of a begin, with the label of its connection unless it has its own.
    #[inline]
    pub(super) fn start_of(&self, request: &Request<'_>, begin: &Begin<'_>) -> Start {
        Start {
            isolation: if begin.is_serializable { Isolation::Serializable } else { Isolation::Snapshot },
            timeout_ms: Some(begin.timeout_ms).filter(|ms| *ms > 0),
            label: label(begin.label).or_else(|| self.clients[&request.connection].label.clone()),
        }
    }
}
