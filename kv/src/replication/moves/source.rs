//! Reads the pages of a partition that is being copied, and notices a failover after which they do not fit together.
//!
//! A garbage record lists the versions of one step, and its row is named after that step. After a failover, the new
//! primary gets the lost entries again in other steps, and so lists the same versions in other rows. A copy that takes
//! its first pages from the old primary and the rest from the new primary may then have neither record of a version.
//! Nothing would remove what that version hides, and a restore of the sequencer would not undo the version.
//!
//! So the mover first puts a *witness* into the source, a version with a random number, and reads the witness again with
//! each page. A driver sends that put to only one primary, and a failover loses only the last writes of a store. So all
//! nodes that have the witness have the same steps before the witness, and the copy takes all later entries from the
//! feed. Page and witness are read with one call, which a driver sends to one node.
//!
//! A node with the witness may still lack a later collection of garbage. That node has old versions whose records the
//! first pages no longer had. Its header then has a lower bound than those pages had.
//!
//! In both cases the move copies the partition again. Witnesses are not copied, and go when the source is dropped.
//!
//! ```text
//! FF×8 'w'   an empty value, whose version is the random number
//! ```

use std::sync::LazyLock;

use seriatim_core::WritePointer;
use seriatim_core::feed::FeedPosition;

use super::mover::Halt;
use crate::replication::applier::PartitionCopy;
use crate::replication::draft::{END, Purpose};
use crate::replication::io::Io;
use crate::rows::reserved;
use crate::store::partitions::{Answer, Header, Position, Put, Query, Read, Step};
use crate::store::{Page, PageLimits, StoreError};

const TAG: u8 = b'w';
static WITNESS_ROW: LazyLock<Vec<u8>> = LazyLock::new(|| reserved::row(TAG, &[]));

/// The sign by which a mover recognises the nodes that have the steps which the source had at the start of the copy.
#[derive(Clone, Copy)]
enum Witness {
    /// The version that the mover has put into [`WITNESS_ROW`].
    Version(WritePointer),
    /// The position of a source that has not taken the witness, as with a full disk. A node that takes no writes gets no
    /// entries in other steps either. So this sign holds while the position stays and the source still takes no witness.
    Position(Position),
}

/// The partition from which one attempt of a move copies its pages.
pub(super) struct CopySource<'a, I> {
    io: &'a I,
    copy: PartitionCopy,
    /// The position that every page includes.
    reached: FeedPosition,
    witness: Witness,
    /// The highest bound in the headers of the pages of reserved rows, which include the garbage records.
    bound_of_records: WritePointer,
}

impl<'a, I: Io> CopySource<'a, I> {
    /// Puts a witness into `copy`, whose `header` shows that it includes the position `reached`.
    pub async fn begin(io: &'a I, copy: PartitionCopy, reached: FeedPosition, header: Header) -> CopySource<'a, I> {
        // A call whose outcome is in doubt may have reached another node, so each call has a number of its own.
        let witness = match Purpose::Move.call(async || put_witness(io, copy, &header).await).await {
            Ok(version) => Witness::Version(version),
            Err(_) => Witness::Position(header.position),
        };
        CopySource { io, copy, reached, witness, bound_of_records: WritePointer(0) }
    }

    /// Reads a page. Fails with [`Halt::Setback`] if the page may not fit the earlier pages.
    pub async fn read(&mut self, query: &Query) -> Result<(Header, Page), Halt> {
        let PartitionCopy { store, partition } = self.copy;
        let mut reads = vec![Read { partition, query: query.clone() }];
        if let Witness::Version(version) = self.witness {
            reads.push(Read { partition, query: witness_query(version) });
        }
        let mut answers = Purpose::Move.call(async || self.io.read(store, &reads).await).await?.into_iter();
        let Answer { header, mut page } = answers.next().expect("an answer for each read");
        let header = header.ok_or(Halt::Setback)?;
        let has_records = matches!(query, Query::Range { end, .. } if *end == END);
        let has_witness = match self.witness {
            Witness::Version(version) => answers.any(|answer| newest_version_in(&answer.page) == Some(version)),
            Witness::Position(position) => {
                header.position == position && (!has_records || put_witness(self.io, self.copy, &header).await.is_err())
            }
        };
        let has_reached = header.timeline == self.reached.timeline && header.position.csn >= self.reached.csn;
        if !has_witness || !has_reached || header.bound < self.bound_of_records {
            return Err(Halt::Setback);
        }
        if has_records {
            self.bound_of_records = header.bound;
            page.rows.retain(|found| found.row != *WITNESS_ROW);
        }
        Ok((header, page))
    }
}

/// Puts a new witness into a copy that has reached `header`, and returns the witness's version. The step leaves the
/// position as it is, so that a full store accepts the step too.
async fn put_witness(io: &impl Io, copy: PartitionCopy, header: &Header) -> Result<WritePointer, StoreError> {
    let version = WritePointer(io.random() % WritePointer::MAX.0);
    let step = Step {
        partition: copy.partition,
        timeline: header.timeline,
        from: header.position,
        to: header.position,
        puts: vec![Put { row: &WITNESS_ROW, version, value: Some(&[]) }],
        overwrites: Vec::new(),
        removals: Vec::new(),
        bound: WritePointer(0),
    };
    io.apply(copy.store, &[step]).await?;
    Ok(version)
}

/// Asks for a range although there is only one row. Redis answers a query for one row in a round trip of its own, which
/// may reach another node than the query for the page.
fn witness_query(at_most: WritePointer) -> Query {
    let limits = PageLimits { rows: 1, versions: 1 };
    Query::Range { start: WITNESS_ROW.clone(), end: reserved::row(TAG + 1, &[]), at_most, limits, share: None }
}

fn newest_version_in(page: &Page) -> Option<WritePointer> {
    Some(page.rows.first()?.versions.newest.first()?.pointer)
}
