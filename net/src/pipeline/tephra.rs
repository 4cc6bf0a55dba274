//! Reads the frames of Tephra's clients. Their replies must keep the order of the calls, so a connection has one call at a time.

use std::sync::Arc;

use seriatim_engine::Clock;
use seriatim_tephra::{Call, Message, Reply, next_frame};
use seriatim_wal::Storage;
use seriatim_wire::{FrameBuffer, Op};

use super::large::is_large;
use super::{Pause, Pipeline};
use crate::monitoring::rejections::Rejection;
use crate::tephra::{Gateway, TephraCounts, TephraOptions};
use crate::transport::connection::Connection;
use crate::transport::network::Network;

impl<N: Network, C: Clock, S: Storage, B> Pipeline<N, C, S, B> {
    /// Serves Tephra's protocol on the connections for which [`Network::is_tephra`] is true. Call it before the first turn.
    #[doc(hidden)]
    pub fn serve_tephra(&mut self, options: &TephraOptions) {
        self.handler.group_commit.keep_window_short();
        self.tephra = Some(Box::new(Gateway::new(options.clone(), Arc::default())));
        self.begin_tephra_run();
    }

    pub(crate) fn tephra_counts(&self) -> Option<Arc<TephraCounts>> {
        self.tephra.as_ref().map(|gateway| gateway.counts.clone())
    }

    pub(super) fn begin_tephra_run(&mut self) {
        let group_commit = &mut self.handler.group_commit;
        if let Some(gateway) = &mut self.tephra {
            group_commit.admit_tephra(self.now);
            let run = (group_commit.next_pointer(), group_commit.published().outcomes());
            gateway.begin_run((!group_commit.is_following()).then_some(run), self.now);
        }
    }

    pub(super) fn maintain_tephra(&mut self) {
        if let Some(gateway) = &mut self.tephra {
            self.ready.append(&mut gateway.deferred);
            gateway.maintain(self.handler.group_commit.core(), &self.handler.counts, self.now);
        }
    }

    /// As [`Pipeline::decide_frames`], for a connection of Tephra's protocol.
    pub(super) fn decide_tephra_frames(&mut self, connection: &mut Connection) -> Option<Pause> {
        // Frames are decoded in place, so the buffer is moved out of the connection meanwhile.
        let mut input = std::mem::replace(&mut connection.input, FrameBuffer::new(0));
        let (mut rest, mut pause) = (input.bytes(), None);
        while pause.is_none() && connection.may_read() {
            match next_frame(rest, self.limits.body_bytes_max) {
                Ok(None) => break,
                Ok(Some(_)) if connection.waiting > 0 => pause = Some(Pause::Reply),
                Ok(Some((frame, after))) => {
                    pause = self.decide_tephra_frame(connection, frame);
                    rest = if pause.is_none() { after } else { rest };
                }
                Err(error) => self.reject_stream(connection, &error),
            }
        }
        let taken = input.len() - rest.len();
        input.consume(taken);
        connection.input = input;
        if taken > 0 {
            self.buffers.release(connection);
        }
        if pause != Some(Pause::Confirmation) {
            connection.round = None;
        }
        pause
    }

    /// Returns the reason if the frame is left for later.
    fn decide_tephra_frame(&mut self, connection: &mut Connection, frame: &[u8]) -> Option<Pause> {
        let message = Message::decode(frame).inspect_err(|error| self.reject_stream(connection, error)).ok()?;
        let from = is_large(frame).then(|| self.times.monotonic(&self.clock));
        match from {
            Some(from) if !self.large.may_start(connection, from) => return Some(Pause::Large),
            Some(_) => {}
            None => self.large.note_small(connection, self.now.monotonic),
        }
        let (envelope, call) =
            message.call().inspect_err(|error| message.refuse(&mut connection.output, *error)).ok()?;
        if !self.is_serving() {
            let why = "this server is not the leader: clients find the leader through ZooKeeper";
            envelope.reply(
                &mut connection.output,
                if call == Call::Status { Reply::Status(false) } else { Reply::Failed(why) },
            );
            self.end(connection);
            return None;
        }
        if self.needs_confirmation(connection, native_op(&call) as u8) {
            return Some(Pause::Confirmation);
        }
        if matches!(call, Call::Snapshot | Call::TruncateBefore(_)) && std::mem::replace(&mut self.has_scanned, true) {
            return Some(Pause::Scan);
        }
        if matches!(call, Call::Reset | Call::TruncateBefore(_)) {
            self.pause_workers();
        }
        let gateway = self.tephra.as_deref_mut().expect("only the gateway has such connections");
        if !self.handler.decide_tephra(gateway, connection, (envelope, call), self.buffers.unsent(), self.now) {
            gateway.deferred.push(connection.id);
            return Some(Pause::Reply);
        }
        gateway.counts.calls[envelope.method as usize].add(1);
        if let Some(from) = from {
            // Not its ticket: with many invalid transactions every abort is large, and they must share groups.
            self.large.started(from, self.times.monotonic(&self.clock), None);
        }
        None
    }

    /// Closes a connection whose bytes are not Thrift calls. Without a sequence number, no reply is possible.
    fn reject_stream(&mut self, connection: &mut Connection, error: &dyn std::error::Error) {
        self.admission.rejections.note(Rejection::Protocol, self.now.monotonic, error);
        self.end(connection);
    }
}

/// The native request that needs the same proof of leadership.
fn native_op(call: &Call<'_>) -> Op {
    match call {
        // Their replies mostly wait for a majority anyway.
        Call::Start(_) | Call::Commit(_) | Call::Abort(_) | Call::Invalidate(_) => Op::Commit,
        _ => Op::CanCommit,
    }
}
