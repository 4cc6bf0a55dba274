//! The source of a request, to which its reply goes.

use seriatim_core::{Full, Writer};
use seriatim_wire::{ErrorCode, ErrorReply, FLAG_REGISTERED, Frame};

use crate::transport::connection::Connection;

/// A request's connection, and the header of its frame.
pub(crate) struct Origin<'c> {
    pub connection: &'c mut Connection,
    pub id: u64,
    pub flags: u8,
}

impl<'c> Origin<'c> {
    pub fn of(connection: &'c mut Connection, frame: &Frame<'_>) -> Origin<'c> {
        Origin { connection, id: frame.id, flags: frame.flags }
    }

    /// The origin of a request without flags.
    pub fn plain(connection: &'c mut Connection, id: u64) -> Origin<'c> {
        Origin { connection, id, flags: 0 }
    }

    pub fn has(&self, flag: u8) -> bool {
        self.flags & flag != 0
    }

    /// What the flags of a begin say of its stores.
    pub fn writer(&self) -> Writer {
        if self.has(FLAG_REGISTERED) { Writer::Registered } else { Writer::Plain }
    }

    pub fn deny(self, error: ErrorReply<'_>) {
        error.encode(&mut self.connection.output, self.id);
    }

    pub fn overloaded(self, full: Full) {
        self.deny(ErrorReply::new(ErrorCode::Overloaded, &full.to_string()).with_numbers(full as u64, 0));
    }
}
