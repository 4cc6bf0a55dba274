//! The part of the feed that a remote consumer gets: what it has selected, as far as its token may read that.

use seriatim_wire::tables::Filter;

use crate::error::Error;
use crate::follower::{Change, Committed, Message};

/// The rights of a limited token, as far as they concern the feed.
pub trait FeedRights {
    /// Whether the token may see the changes of this table.
    fn may_read(&self, table: &str) -> bool;
    /// Whether the token may see the messages of this topic.
    fn may_read_topic(&self, topic: &str) -> bool;
}

/// The part of the feed that a remote consumer gets.
#[derive(Clone, Copy)]
pub struct Audience<'a> {
    /// What the consumer has asked for.
    pub filter: &'a Filter<'a>,
    /// `None` if the consumer's token is not limited.
    pub rights: Option<&'a dyn FeedRights>,
    /// Whether the consumer gets nothing of tables, whatever it has asked for.
    gets_only_messages: bool,
}

impl<'a> Audience<'a> {
    /// The part that the filter selects, and that a token with these rights may read.
    pub fn new(filter: &'a Filter<'a>, rights: Option<&'a dyn FeedRights>) -> Audience<'a> {
        Audience { filter, rights, gets_only_messages: false }
    }

    /// The same without any table.
    pub(super) fn only_messages(self) -> Audience<'a> {
        Audience { gets_only_messages: true, ..self }
    }

    /// Whether the consumer gets every change and message.
    pub fn gets_everything(&self) -> bool {
        self.filter.selectors.is_empty() && self.rights.is_none() && !self.gets_only_messages
    }

    pub(super) fn may_read(&self, table: &str) -> bool {
        !self.gets_only_messages && self.rights.is_none_or(|rights| rights.may_read(table))
    }

    pub(super) fn gets_change(&self, change: &Change) -> bool {
        self.filter.selects_key(&change.table, &change.key) && self.may_read(&change.table)
    }

    pub(super) fn gets_message(&self, message: &Message) -> bool {
        self.filter.selects_topic(&message.topic)
            && self.rights.is_none_or(|rights| rights.may_read_topic(&message.topic))
    }

    /// Removes from a commit what the consumer does not get. Returns whether anything is left.
    pub fn narrow(&self, commit: &mut Committed) -> bool {
        commit.changes.retain(|change| self.gets_change(change));
        commit.messages.retain(|message| self.gets_message(message));
        commit.cleared.take_if(|cleared| !self.filter.selects_table(&cleared.table) || !self.may_read(&cleared.table));
        !commit.is_hidden()
    }

    /// Fails if a [narrowed](Audience::narrow) commit empties or drops a table, and the consumer has not said that it
    /// handles such commits. Its copy would keep rows that are gone.
    pub fn check_cleared(&self, commit: &Committed) -> Result<(), Error> {
        match &commit.cleared {
            Some(cleared) if !self.filter.accepts_drops => Err(Error::TableCleared {
                table: cleared.table.clone(),
                is_dropped: cleared.is_dropped,
                position: commit.position,
            }),
            _ => Ok(()),
        }
    }
}
