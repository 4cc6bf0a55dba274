//! Deliberate bugs in the rights of tokens. The table of requests in `tests/suite/rights.rs` turns off each check in
//! turn, to show that the table would notice if the check were missing. No setting or flag of the server can do that.

use seriatim_wire::Role;

/// One check of a token's rights or role. Not a stable API.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum RightsCheck {
    /// A put needs the right to write.
    Put,
    /// So does a delete.
    Delete,
    /// So does an add to a counter.
    Add,
    /// So does setting a counter.
    Set,
    /// An insert or an append needs the right to insert or to write.
    Insert,
    /// An expect needs the right to read.
    Expect,
    /// A refused insert shows the value that it has found only to a reader of the table.
    FoundValue,
    /// A repeated commit shows its totals and the numbers of its appends only to the token that has made it.
    Numbers,
    /// A message needs the right to emit.
    Emit,
    /// A get needs the right to read.
    Get,
    /// So does a read of counters.
    Count,
    /// So does a scan.
    Scan,
    /// So does each part of a query.
    Query,
    /// So does the watch of a key.
    Watch,
    /// A query that deletes a range needs the right to write.
    DeleteRange,
    /// So does creating, emptying or dropping a table.
    Manage,
    /// So does each table that a consumer rebuilds.
    Rebuild,
    /// So do a job queue and its table of failed jobs, in each request about jobs.
    Lease,
    /// A filter names only readable tables and granted topics.
    Selector,
    /// No limited token reads the server's own tables.
    InternalTable,
    /// An idempotency key needs some right to write or to emit.
    Claim,
    /// A limited token has idempotency keys of its own.
    IdempotencyOwner,
    /// Each request of a follower needs the right for its consumer.
    Consumer,
    /// The list of tables has only readable tables.
    TableList,
    /// The feed has only the changes of readable tables.
    FeedChanges,
    /// The feed has only the messages of granted topics.
    FeedMessages,
    /// The feed leaves out a commit that has nothing for the token.
    EmptyCommits,
    /// Only a writer of a table queues for its hot keys.
    Queue,
    /// A limited token does not reserve the keys that it has only read.
    Reservation,
    /// A conflict does not tell the winner's label.
    ConflictLabel,
    /// A failure does not repeat the message of a store.
    StoreMessage,
    /// Only an admin calls the stores.
    StoreCall,
    /// Only an admin gets the overview, which has the names of all tables.
    Overview,
    /// Only an admin ends another client's transaction by settling it.
    Settle,
    /// Only an admin speaks to the sequencer.
    Sequencer,
    /// Only an admin gets names from the admin port.
    #[cfg(feature = "admin")]
    Details,
}

impl RightsCheck {
    /// Every check.
    pub const ALL: &'static [RightsCheck] = &[
        RightsCheck::Put,
        RightsCheck::Delete,
        RightsCheck::Add,
        RightsCheck::Set,
        RightsCheck::Insert,
        RightsCheck::Expect,
        RightsCheck::FoundValue,
        RightsCheck::Numbers,
        RightsCheck::Emit,
        RightsCheck::Get,
        RightsCheck::Count,
        RightsCheck::Scan,
        RightsCheck::Query,
        RightsCheck::Watch,
        RightsCheck::DeleteRange,
        RightsCheck::Manage,
        RightsCheck::Rebuild,
        RightsCheck::Lease,
        RightsCheck::Selector,
        RightsCheck::InternalTable,
        RightsCheck::Claim,
        RightsCheck::IdempotencyOwner,
        RightsCheck::Consumer,
        RightsCheck::TableList,
        RightsCheck::FeedChanges,
        RightsCheck::FeedMessages,
        RightsCheck::EmptyCommits,
        RightsCheck::Queue,
        RightsCheck::Reservation,
        RightsCheck::ConflictLabel,
        RightsCheck::StoreMessage,
        RightsCheck::StoreCall,
        RightsCheck::Overview,
        RightsCheck::Settle,
        RightsCheck::Sequencer,
        #[cfg(feature = "admin")]
        RightsCheck::Details,
    ];

    /// The role that passes this check for an admin, if a test has turned the check `skipped` off.
    pub(crate) fn role_needed(self, skipped: Option<RightsCheck>) -> Role {
        if skipped == Some(self) { Role::Client } else { Role::Admin }
    }
}
