//! The part of the feed that a follower or a consumer gets.

use seriatim_types::tuple::{self, Pack};
use seriatim_wire::tables::{Filter, SELECTORS_MAX, Selector};

use crate::error::Error;
use crate::tables::attempt::check_keys;

/// The tables, prefixes and topics that a reader of the feed wants. The server leaves out everything else.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[must_use]
pub struct FeedFilter {
    selects_everything: bool,
    selected: Vec<Selected>,
    accepts_drops: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Selected {
    Prefix { table: String, prefix: Vec<u8> },
    Tuple { table: String, prefix: Vec<u8> },
    Topic(String),
}

impl FeedFilter {
    /// A filter that selects nothing yet. Add at least one table, prefix or topic, and at most 256.
    pub fn new() -> FeedFilter {
        FeedFilter::default()
    }

    /// A filter that selects all tables and topics.
    pub fn everything() -> FeedFilter {
        FeedFilter { selects_everything: true, ..FeedFilter::default() }
    }

    /// Adds the changes of a table.
    pub fn table(self, table: &str) -> FeedFilter {
        self.prefix(table, [])
    }

    /// Adds the changes of a table's keys that start with these bytes.
    pub fn prefix(self, table: &str, prefix: impl AsRef<[u8]>) -> FeedFilter {
        self.with(Selected::Prefix { table: table.to_owned(), prefix: prefix.as_ref().to_vec() })
    }

    /// Adds the changes of a table's keys that are [tuples](crate::tuple) and start with these elements.
    pub fn tuple_prefix(self, table: &str, prefix: impl Pack) -> FeedFilter {
        self.with(Selected::Tuple { table: table.to_owned(), prefix: tuple::pack(prefix) })
    }

    /// Adds the messages of a topic.
    pub fn topic(self, topic: &str) -> FeedFilter {
        self.with(Selected::Topic(topic.to_owned()))
    }

    /// Says that the reader handles [`Committed::cleared`](crate::tables::Committed::cleared). Any other reader fails
    /// at a commit that empties or drops a selected table, because it would keep rows that are gone.
    pub fn with_drops(self) -> FeedFilter {
        FeedFilter { accepts_drops: true, ..self }
    }

    fn with(mut self, selected: Selected) -> FeedFilter {
        self.selected.push(selected);
        self
    }

    /// The filter on the wire.
    pub(super) fn checked(&self) -> Result<Filter<'_>, Error> {
        let selected = &self.selected;
        if self.selects_everything && !selected.is_empty() {
            return Err(Error::InvalidCall(
                "a table or a topic does not narrow FeedFilter::everything: start with FeedFilter::new",
            ));
        }
        // On the wire, an empty list would select everything.
        if selected.is_empty() && !self.selects_everything {
            return Err(Error::InvalidCall(
                "the filter selects nothing: add a table or a topic, or use FeedFilter::everything",
            ));
        }
        if selected.len() > SELECTORS_MAX {
            return Err(Error::InvalidCall(
                "a filter has at most 256 tables, prefixes and topics: select shorter prefixes or whole tables",
            ));
        }
        let selectors = selected.iter().map(|selected| match selected {
            Selected::Prefix { table, prefix } => {
                check_keys(table, &[prefix]).map(|()| Selector::Prefix(table, prefix))
            }
            Selected::Tuple { table, prefix } => check_keys(table, &[prefix]).map(|()| Selector::Tuple(table, prefix)),
            Selected::Topic(topic) => check_keys(topic, &[""]).map(|()| Selector::Topic(topic)),
        });
        Ok(Filter {
            accepts_drops: self.accepts_drops,
            selectors: selectors.collect::<Result<_, _>>()?,
            ..Filter::default()
        })
    }
}
