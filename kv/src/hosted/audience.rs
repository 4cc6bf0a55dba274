//! The part of the feed that a remote consumer gets: what it has selected, as far as its token may read that.

use seriatim_wire::tables::extended::Filter;

use crate::error::Error;
use crate::logged::follower::{Change, Committed, Message};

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
}

impl Audience<'_> {
    /// Whether the consumer gets every change and message.
    pub fn gets_everything(&self) -> bool {
        self.filter.selectors.is_empty() && self.rights.is_none()
    }

    pub(super) fn may_read(&self, table: &str) -> bool {
        self.rights.is_none_or(|rights| rights.may_read(table))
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
