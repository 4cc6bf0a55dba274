//! The request to create, empty or drop a table.

use crate::bytes::{Reader, put_text, put_varint};
use crate::error::DecodeError;
use crate::feed::{put_option, take_option};
use crate::stores::take_bool;

/// A change of a whole table.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Manage<'a> {
    /// The table's name.
    pub table: &'a str,
    /// The change.
    pub action: ManageAction,
}

/// The change that a [`Manage`] makes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ManageAction {
    /// Stores the table's kind.
    Create {
        /// Whether the table's values are counters.
        is_counters: bool,
        /// The time after which the table's values expire.
        time_to_live_ms: Option<u64>,
    },
    /// Removes all rows, and keeps the table's kind.
    Empty,
    /// Removes all rows and the table's kind.
    Drop,
}

impl<'a> Manage<'a> {
    pub(super) fn take(reader: &mut Reader<'a>) -> Result<Manage<'a>, DecodeError> {
        let code = reader.u8()?;
        let table = reader.text("table")?;
        let action = match code {
            0 => {
                let is_counters = take_bool(reader)?;
                ManageAction::Create { is_counters, time_to_live_ms: take_option(reader, Reader::varint)? }
            }
            1 => ManageAction::Empty,
            2 => ManageAction::Drop,
            _ => return Err(DecodeError::UnknownNumber { what: "change of a table", code: code.into() }),
        };
        Ok(Manage { table, action })
    }

    pub(super) fn put(&self, body: &mut Vec<u8>) {
        body.push(match self.action {
            ManageAction::Create { .. } => 0,
            ManageAction::Empty => 1,
            ManageAction::Drop => 2,
        });
        put_text(body, self.table);
        if let ManageAction::Create { is_counters, time_to_live_ms } = self.action {
            body.push(is_counters.into());
            put_option(body, time_to_live_ms, put_varint);
        }
    }
}
