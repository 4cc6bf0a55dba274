//! Collects the begins and commits of a turn, so that those of many connections are decided together.
//!
//! `request_handler/turn.rs` has the rules, which workers share. Only a request that is certain to be admitted is
//! collected. Every other frame goes through `admit_frame`, which first has the collected requests decided. So errors,
//! limits, queues and redirects find the same state as if each request had been decided on its own.
//!
//! Nothing stays collected beyond the step `decide`. While requests are collected, the log is not written, the role of
//! a member does not change, and no sender leaves the event loop.

use seriatim_engine::Clock;
use seriatim_wal::Storage;
use seriatim_wire::Frame;

use super::Pipeline;
use crate::request_handler::{Origin, Senders, Turn};
use crate::transport::connection::Connection;
use crate::transport::network::Network;

impl<N: Network, C: Clock, S: Storage, B> Pipeline<N, C, S, B> {
    /// Passes the sizes on which the turn's rules depend. They change when a group is published.
    pub(super) fn update_turn_sizes(&mut self) {
        let log = &self.handler.group_commit;
        self.collected.set_sizes(log.snapshot().excluded_len(), log.slicing().large_ids);
    }

    /// Collects a small frame of an authenticated connection. Returns false if the frame must be decided on its own.
    #[inline]
    pub(super) fn collect(&mut self, connection: &mut Connection, frame: &Frame<'_>) -> bool {
        // A client that has closed its side leaves its session right after its last frame. The session must know of its
        // begins by then.
        if !Turn::collects(frame.op) || connection.has_ended {
            return false;
        }
        if !self.is_serving() || !self.handler.group_commit.is_open() || self.is_hooked(frame) {
            return false;
        }
        let Some(request) = self.handler.decode_ordinary(&self.collected, connection, frame) else { return false };
        if self.collected.must_precede(connection.id, &request) {
            self.decide_collected(Some(connection));
        }
        let is_collected = self.handler.collect(&mut self.collected, &Origin::of(connection, frame), &request);
        if is_collected && self.workers.is_some() {
            connection.history.note_frame(true);
        }
        is_collected
    }

    /// Decides the collected requests. `current` is the connection that is out of the table while its frames are
    /// decided. The other senders were touched when they were put back.
    #[inline]
    pub(super) fn decide_collected(&mut self, current: Option<&mut Connection>) {
        if !self.collected.is_empty() {
            let mut senders = Senders { all: self.connections.all_mut(), current };
            self.handler.decide_turn(&mut self.collected, &mut senders, self.clock.now());
        }
    }

    /// Decides the chained begins whose commits are published, and the begins that have got credit. Returns true if there were any.
    pub(super) fn begin_released(&mut self) -> bool {
        let now = self.clock.now();
        let mut has_answered = false;
        if self.handler.group_commit.is_open() {
            self.update_turn_sizes();
            let (connections, mut touch) = self.connections.for_replies();
            self.handler.begin_released(&mut self.collected, connections, now, |id| {
                touch(id);
                has_answered = true;
            });
            return has_answered;
        }
        while let Some(begin) = self.handler.next_chained() {
            if let Some(connection) = self.connections.for_reply(begin.connection) {
                self.handler.refuse_chained(connection, begin, now);
                has_answered = true;
            }
        }
        self.handler.refuse_uncredited(&mut self.connections, now) || has_answered
    }
}
