//! The stored state of a consumer, which is the value of the consumer's name in an internal table.
//!
//! ```text
//! record = [03 · the commit up to which the consumer gets only messages, u64]
//!          01, or between two pieces of a commit: 02 · pieces that are done u64 · items that are done u64
//!          writes, as `put_write` encodes them:
//!          position text → hash of the selectors u64 · pointer of the consumer's first transaction u64
//!          the last key that was copied of the first uncopied table → empty, or no value before that table's first row
//!          for each uncopied table: name → 01 for counters, else 00
//!          for each table that a restart has to empty: name → 02
//!          for each table that a new consumer has to claim: name → 03
//! ```

use std::collections::VecDeque;

use seriatim_core::feed::FeedPosition;
use seriatim_core::{CommitNumber, WritePointer};
use seriatim_wire::{Writes, put_write};

use crate::error::Error;
use crate::store::StoreError;

const BETWEEN_COMMITS: u8 = 1;
const BETWEEN_PIECES: u8 = 2;
const AT_EARLIER_MESSAGES: u8 = 3;
const TO_EMPTY: u8 = 2;
const TO_CLAIM: u8 = 3;
/// The hash of the selectors in a lost record.
const UNKNOWN_SELECTORS: u64 = 0;

/// The stored state of a consumer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Record {
    /// The position up to which the consumer has had every commit.
    pub position: FeedPosition,
    /// Set if the consumer has had a part of the commit that directly follows `position`.
    pub unfinished: Option<Unfinished>,
    /// The end of the feed at the consumer's start, until `position` has reached that commit. Of the commits up to there, the
    /// consumer gets only the messages, because the first copy has their changes.
    pub earlier_messages_to: Option<CommitNumber>,
    /// A hash of the selectors with which the consumer has started.
    pub selectors: u64,
    /// The transaction that has created the record. All the consumer's other transactions have higher pointers.
    pub started: WritePointer,
    /// The tables that the first copy has not finished, in the order in which it copies them.
    pub uncopied: VecDeque<UncopiedTable>,
    /// The last key of the first uncopied table that the copy has passed.
    pub copied_to: Option<Vec<u8>>,
    /// The tables that are emptied before the consumer starts over. Only a restart record has any.
    pub to_empty: Vec<String>,
    /// The tables that the consumer has to own before it starts. Only a claim record has any.
    pub to_claim: Vec<String>,
}

/// How much of a split commit has taken effect (`take/split.rs`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Unfinished {
    pub pieces: u64,
    pub items: usize,
}

/// A table that a consumer's first copy has not finished.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct UncopiedTable {
    pub name: String,
    pub is_counters: bool,
}

impl Record {
    /// The first record of a consumer, which the transaction `started` writes.
    pub fn of_start(
        position: FeedPosition,
        selectors: u64,
        started: WritePointer,
        uncopied: Vec<UncopiedTable>,
    ) -> Record {
        Record {
            position,
            unfinished: None,
            earlier_messages_to: None,
            selectors,
            started,
            uncopied: uncopied.into(),
            copied_to: None,
            to_empty: Vec::new(),
            to_claim: Vec::new(),
        }
    }

    /// The same first record for a consumer that begins with the messages of all earlier commits.
    pub fn with_earlier_messages(self) -> Record {
        let position = FeedPosition { csn: CommitNumber(0), ..self.position };
        Record { position, earlier_messages_to: Some(self.position.csn), ..self }
    }

    /// The record with which a consumer starts over (`restart.rs`).
    pub fn of_restart(position: FeedPosition, selectors: u64, to_empty: Vec<String>) -> Record {
        Record { to_empty, ..Record::of_start(position, selectors, WritePointer(0), Vec::new()) }
    }

    /// The record of a new consumer that does not own its rebuilt tables yet (`claim.rs`). Its position only tells the
    /// record from an earlier claim.
    pub fn of_claim(position: FeedPosition, selectors: u64, to_claim: Vec<String>) -> Record {
        Record { to_claim, ..Record::of_start(position, selectors, WritePointer(0), Vec::new()) }
    }

    /// The record of a consumer whose position was lost (`lost.rs`). `position` is that of the notice of the loss.
    pub fn of_loss(position: FeedPosition) -> Record {
        Record::of_start(position, UNKNOWN_SELECTORS, WritePointer(0), Vec::new())
    }

    pub fn is_lost(&self) -> bool {
        *self == Record::of_loss(self.position)
    }

    pub fn is_claim(&self) -> bool {
        !self.to_claim.is_empty()
    }

    pub fn is_restart(&self) -> bool {
        !self.to_empty.is_empty()
    }

    /// The number of the commit of which the consumer has had only a part.
    pub fn unfinished_commit(&self) -> Option<CommitNumber> {
        self.unfinished.map(|_| CommitNumber(self.position.csn.0 + 1))
    }

    /// Moves the record on. If an operator has made the consumer skip a split commit, its remaining pieces are skipped.
    pub fn advance(&mut self, to: FeedPosition) {
        self.unfinished.take_if(|_| to.csn > self.position.csn);
        self.position = to;
    }

    /// Whether the consumer gets the change of this key by the transaction `writer` from the feed. Otherwise the
    /// change is part of the row that the first copy has yet to deliver.
    pub fn takes_from_feed(&self, table: &str, key: &[u8], writer: WritePointer) -> bool {
        let Some(place) = self.uncopied.iter().position(|uncopied| uncopied.name == table) else { return true };
        let is_copied = place == 0 && self.copied_to.as_deref().is_some_and(|copied_to| key <= copied_to);
        is_copied || !self.copies(&self.uncopied[place], writer)
    }

    /// Whether the first copy delivers a row of this table that the transaction `writer` has written last.
    pub fn copies(&self, table: &UncopiedTable, writer: WritePointer) -> bool {
        // An add is of no use without the sum that it is added to, so a counter is always copied.
        table.is_counters || writer < self.started
    }

    /// Whether this is a table of counters that the first copy has not finished.
    pub fn has_uncopied_counters(&self, table: &str) -> bool {
        self.uncopied.iter().any(|uncopied| uncopied.is_counters && uncopied.name == table)
    }

    /// Ends the first copy of a table.
    pub fn finish_table(&mut self, table: &str) {
        if self.uncopied.front().is_some_and(|first| first.name == table) {
            self.copied_to = None;
        }
        self.uncopied.retain(|uncopied| uncopied.name != table);
    }

    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        if let Some(end) = self.earlier_messages_to {
            out.push(AT_EARLIER_MESSAGES);
            out.extend(end.0.to_be_bytes());
        }
        out.push(if self.unfinished.is_some() { BETWEEN_PIECES } else { BETWEEN_COMMITS });
        if let Some(Unfinished { pieces, items }) = self.unfinished {
            out.extend(pieces.to_be_bytes());
            out.extend((items as u64).to_be_bytes());
        }
        let numbers = [self.selectors.to_be_bytes(), self.started.0.to_be_bytes()].concat();
        put_write(&mut out, self.position.to_string().as_bytes(), Some(&numbers));
        match &self.copied_to {
            Some(key) => put_write(&mut out, key, Some(&[])),
            None => put_write(&mut out, &[], None),
        }
        for table in &self.uncopied {
            put_write(&mut out, table.name.as_bytes(), Some(&[table.is_counters.into()]));
        }
        for name in &self.to_empty {
            put_write(&mut out, name.as_bytes(), Some(&[TO_EMPTY]));
        }
        for name in &self.to_claim {
            put_write(&mut out, name.as_bytes(), Some(&[TO_CLAIM]));
        }
        out
    }

    pub fn decode(bytes: &[u8]) -> Result<Record, Error> {
        Record::parse(bytes).ok_or_else(|| StoreError::Corrupt { what: "consumer", bytes: bytes.to_vec() }.into())
    }

    fn parse(bytes: &[u8]) -> Option<Record> {
        let (earlier_messages_to, bytes) = match bytes.split_first()? {
            (&AT_EARLIER_MESSAGES, rest) => {
                let (end, rest) = rest.split_first_chunk()?;
                (Some(CommitNumber(u64::from_be_bytes(*end))), rest)
            }
            _ => (None, bytes),
        };
        let (unfinished, writes) = match bytes.split_first()? {
            (&BETWEEN_COMMITS, writes) => (None, writes),
            (&BETWEEN_PIECES, rest) => {
                let (pieces, rest) = rest.split_first_chunk()?;
                let (items, writes) = rest.split_first_chunk()?;
                let items = u64::from_be_bytes(*items).try_into().ok()?;
                (Some(Unfinished { pieces: u64::from_be_bytes(*pieces), items }), writes)
            }
            _ => return None,
        };
        let mut fields = Writes::new(writes).ok()?;
        let (position, numbers) = fields.next()?;
        let ([selectors, started], []) = numbers?.as_chunks() else { return None };
        let (copied_to, has_copied) = fields.next()?;
        let mut uncopied = VecDeque::new();
        let mut to_empty = Vec::new();
        let mut to_claim = Vec::new();
        for (name, kind) in fields {
            let name = str::from_utf8(name).ok()?.to_owned();
            match kind? {
                [TO_EMPTY] => to_empty.push(name),
                [TO_CLAIM] => to_claim.push(name),
                kind => uncopied.push_back(UncopiedTable { name, is_counters: kind == [1] }),
            }
        }
        Some(Record {
            position: str::from_utf8(position).ok()?.parse().ok()?,
            unfinished,
            earlier_messages_to,
            selectors: u64::from_be_bytes(*selectors),
            started: WritePointer(u64::from_be_bytes(*started)),
            uncopied,
            copied_to: has_copied.map(|_| copied_to.to_vec()),
            to_empty,
            to_claim,
        })
    }
}
