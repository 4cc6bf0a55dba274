//! Opening a log: recovery, then a durable copy of the last groups.
//!
//! After a failed sync Linux marks the pages clean. They still read as written, and a later sync succeeds without writing them.
//! The last group's header says which groups were in flight when it was written. Those and the last group itself are in doubt, and
//! only writing them again ends the doubt: a direct read may be served from the drive's volatile cache, and writing in place could
//! tear an acknowledged group.
//!
//! | the process or the machine stops | the next start finds |
//! |---|---|
//! | before the copy is whole | the originals, if the medium or the cache still has them; see [`crate::chain`] |
//! | with the copy whole, durable or not | the copied groups in doubt, and copies those |
//!
//! No file that holds the originals is truncated or removed before the copy is durable.

use std::collections::VecDeque;
use std::io;
use std::panic::resume_unwind;
use std::sync::Arc;
use std::thread;

use super::buffers::Buffers;
use super::images::Images;
use super::{Log, Stats};
use crate::error::OpenError;
use crate::field::BLOCK_BYTES;
use crate::file_name::FileName;
use crate::group::{GROUP_HEADER_BYTES, GroupHeader};
use crate::identity::Origin;
use crate::open_group::OpenGroup;
use crate::options::Options;
use crate::ownership::{identify, io_error};
use crate::recovered::{OwnedGroup, Recovered, copy_bytes};
use crate::recovery::{Findings, recover};
use crate::segment::{SegmentFlags, SegmentHeader};
use crate::segment_sizes::{GROWING_SPARE_BYTES, SHORT_SEGMENT_SPARE_BYTES};
use crate::segments::{Handover, Place, Segments};
use crate::storage::{Buffer, Job, SegmentWrite, Storage, Wait, is_out_of_space};
use crate::volume::short_segment_bytes;

/// The shortest segments that a small volume gets if they cannot grow. They hold the largest group, which a member may
/// get from a leader with longer segments.
const FIXED_SEGMENT_BYTES_MIN: u64 = crate::options::RECORD_BYTES_MAX as u64 + (1 << 20);

impl<S: Storage> Log<S> {
    /// Opens and recovers the log in a directory, or creates it in an empty one. Everything recovered is durable when
    /// this returns, even if a sync of an earlier process failed.
    ///
    /// # Errors
    /// If the directory is locked, foreign, of a newer version, damaged, cut short or unreadable, or its last group cannot be
    /// rewritten. See [`OpenError`].
    pub fn open(storage: S, options: Options) -> Result<(Log<S>, Recovered), OpenError> {
        Log::open_with(storage, options, |_| ()).map(|(log, recovered, ())| (log, recovered))
    }

    /// Like [`Log::open`], and calls `replay` while another thread checks that no group follows the log's apparent end.
    /// That check or rewriting the last group can still fail, which discards the result of `replay`. So `replay` must
    /// have no external effects.
    ///
    /// # Errors
    /// As [`Log::open`].
    pub fn open_with<T>(
        storage: S,
        options: Options,
        replay: impl FnOnce(&Recovered) -> T,
    ) -> Result<(Log<S>, Recovered, T), OpenError> {
        Log::try_open_with(storage, options, |recovered| Ok(replay(recovered)))
    }

    /// Like [`Log::open_with`], but an error of `replay` ends the opening before the log is written to.
    ///
    /// # Errors
    /// As [`Log::open`], or that of `replay`.
    pub fn try_open_with<T, E: From<OpenError>>(
        mut storage: S,
        mut options: Options,
        replay: impl FnOnce(&Recovered) -> Result<T, E>,
    ) -> Result<(Log<S>, Recovered, T), E> {
        options.check().map_err(OpenError::from)?;
        let (identified, listing) = identify(&mut storage, options.store, options.created_ms)?;
        let store = identified.identity.store;
        let pin = Arc::new(());
        let (initial_bytes, bug) = (storage.initial_segment_bytes(), storage.pace().bug);
        let bytes_for_volume =
            storage.volume_space().and_then(|space| short_segment_bytes(space.total_bytes, options.segment_bytes));
        if let (Some(bytes), None) = (bytes_for_volume, initial_bytes) {
            options.segment_bytes = options.segment_bytes.min(bytes.max(FIXED_SEGMENT_BYTES_MIN));
        }
        let (mut findings, tail_checks) =
            recover(&mut storage, store, &listing, &options, initial_bytes, bug, Arc::clone(&pin))?;
        if let Some(loss) = findings.recovered.loss.clone().filter(|_| !options.allows_loss) {
            tail_checks.run()?;
            return Err(findings.recovered.refusal(loss).into());
        }
        let replayed = thread::scope(|scope| {
            let checking = scope.spawn(|| tail_checks.run());
            let replayed = replay(&findings.recovered);
            checking.join().unwrap_or_else(|panic| resume_unwind(panic)).map(|()| replayed)
        })??;
        let is_incomplete = findings.recovered.loss.is_some();
        if is_incomplete {
            // The next segment ends the log where it was cut, and so hides the loss.
            storage.set_incomplete(true).map_err(|source| OpenError::Io {
                action: "note the loss in",
                file: storage.directory(),
                source,
            })?;
        }
        findings.recovered.identity_note = identified.repair(&mut storage);
        let has_page_cache = storage.has_page_cache();
        let handover = if has_page_cache { continue_at_proven(&mut findings) } else { continue_at_end(&mut findings) };
        let Findings { recovered, tail, .. } = findings;
        for file in findings.waste {
            storage.start(Job::Remove(file));
        }
        for (segment, end) in findings.overlong {
            storage.start(Job::Seal { segment, bytes: Some(end) });
        }
        let in_doubt = Some(&recovered.last_groups[..]).filter(|groups| has_page_cache && !groups.is_empty());
        let copy_bytes = in_doubt.map_or(0, copy_bytes);
        let buffers = storage.open_writer(2, options.buffer_bytes().max(copy_bytes));
        let [open, other]: [Buffer; 2] = buffers
            .and_then(|buffers| buffers.try_into().map_err(|_| io::ErrorKind::OutOfMemory.into()))
            .map_err(|source| OpenError::Io { action: "open the writer of", file: storage.directory(), source })?;
        let segments = Segments::new(findings.sizes, options.segments_ahead, handover, pin);
        let durable = recovered.durable;
        let damaged = recovered.bad_images.iter().map(|bad| bad.covers).collect();
        let images = Images::new(findings.images, damaged, options.images_kept, findings.backlog);
        let mut log = Log {
            segments: segments.with_found(findings.used, findings.empty_tail, findings.ready, findings.next_segment),
            storage,
            options,
            bytes_for_volume,
            store,
            open: OpenGroup::new(open, None, durable.plus(1)),
            flights: VecDeque::new(),
            buffers: Buffers::new(other),
            durable,
            unlogged: 0,
            chain_digest: tail.digest,
            durable_digest: tail.original_digest,
            stamp: tail.stamp,
            latest_time_ms: recovered.latest_time_ms,
            wants_closing: false,
            newest_overlaps: false,
            has_overlapped: false,
            is_stopping: false,
            is_incomplete,
            images,
            poisoned: None,
            refused: None,
            no_reserve: io::Error::new(io::ErrorKind::StorageFull, "too little free space for the log's reserve"),
            stats: Stats::default(),
        };
        log.cover();
        log.segments.request(copy_bytes.saturating_sub(BLOCK_BYTES) as u64, &mut log.storage);
        let spare_bytes =
            log.storage.initial_segment_bytes().map_or(SHORT_SEGMENT_SPARE_BYTES, |_| GROWING_SPARE_BYTES);
        log.await_segment(in_doubt.map(|_| copy_bytes as u64 + spare_bytes));
        if !log.segments.has_place(0) && (in_doubt.is_some() || log.segment_failure().is_some()) {
            let source = log.segments.shortage().map_or_else(|| io::ErrorKind::WouldBlock.into(), unshared);
            return Err(OpenError::Io { action: "make a segment in", file: log.storage.directory(), source }.into());
        }
        if let Some(groups) = in_doubt {
            log.copy_last_groups(groups)?;
        }
        Ok((log, recovered, replayed))
    }

    /// Whether the log has lost records, and the caller has yet to make up for that.
    pub fn is_incomplete(&self) -> bool {
        self.is_incomplete
    }

    /// Notes a loss that the caller has found. Each later opening reports it, until [`Log::mark_complete`].
    ///
    /// # Errors
    /// If the note cannot be written. This log counts as incomplete all the same.
    pub fn mark_incomplete(&mut self) -> io::Result<()> {
        self.is_incomplete = true;
        self.storage.set_incomplete(true)
    }

    /// Ends a loss. The records that make up for it must be durable.
    ///
    /// # Errors
    /// If the note of the loss cannot be removed. The next opening may then report the loss again.
    pub fn mark_complete(&mut self) -> io::Result<()> {
        if std::mem::take(&mut self.is_incomplete) { self.storage.set_incomplete(false) } else { Ok(()) }
    }

    /// Waits until a segment is ready or none can be prepared. On a full disk, removes obsolete segments and then tries
    /// a segment of `short_bytes`.
    fn await_segment(&mut self, short_bytes: Option<u64>) {
        while self.take_finished(Wait::Yes) {
            let segments = &mut self.segments;
            let goes_on = match segments.shortage() {
                _ if segments.has_place(0) => false,
                Some(error) if !segments.is_preparing() => {
                    is_out_of_space(error)
                        && (segments.remove_obsolete(&mut self.storage)
                            || short_bytes.is_some_and(|bytes| segments.shorten_next(bytes)))
                }
                _ => true,
            };
            segments.top_up(&mut self.storage);
            if !goes_on {
                return;
            }
        }
    }

    /// Writes the last groups again, with their records, numbers and stamps, as the first write of a fresh segment.
    fn copy_last_groups(&mut self, groups: &[OwnedGroup]) -> Result<(), OpenError> {
        let bytes = copy_bytes(groups);
        let place = self.segments.place((bytes - BLOCK_BYTES) as u64, groups[0].0.first, &mut self.storage);
        let place = place.expect("a segment that is ready");
        let original = self.durable_digest;
        let flags = SegmentFlags {
            is_confirmed: true,
            copy_of: Some(original),
            copies_records: groups.iter().any(|(header, _)| header.records > 0),
            copy_end: if groups.len() > 1 { u32::try_from(bytes).expect("a segment within its limit") } else { 0 },
        };
        let origin = Origin { store: self.store, segment: place.segment, salt: place.salt };
        let (mut buffer, _) = self.buffers.take();
        let last = encode_copy(&mut buffer, groups, origin, &place, flags);
        self.storage.write(SegmentWrite { segment: place.segment, offset: 0, buffer, range: 0..bytes });
        self.flights.push_back(last);
        self.chain_digest = last.digest;
        while self.is_in_flight() {
            let failed = io_error(&self.storage, "write the last group again to", FileName::Segment(place.segment));
            self.wait().map_err(|poisoned| failed(unshared(&poisoned.error)))?;
        }
        // The caller gets these groups from recovery, not as groups of its own run.
        self.buffers.clear_durable(bytes);
        self.durable_digest = original;
        self.wants_closing = false;
        self.stats = Stats { untidy_files: self.stats.untidy_files, ..Stats::default() };
        Ok(())
    }
}

/// Fills a zeroed buffer with a segment's first block and the copies of `groups`. Returns the header of the last copy.
fn encode_copy(
    buffer: &mut [u8],
    groups: &[OwnedGroup],
    origin: Origin,
    place: &Place,
    flags: SegmentFlags,
) -> GroupHeader {
    let (first, _) = groups[0];
    SegmentHeader::before(&first, origin, place, flags).expect("a copy begins a segment").encode(buffer);
    let (mut copy, mut offset, mut previous) = (first, BLOCK_BYTES, first.previous);
    for (original, payload) in groups {
        let block = (offset / BLOCK_BYTES) as u32;
        copy = GroupHeader { segment: place.segment, block, previous, ..*original };
        // The copies are one write, so none proves that an earlier one is durable.
        copy.seal_overlapping(origin, &mut buffer[offset..], payload, block - 1);
        buffer[offset + GROUP_HEADER_BYTES..][..payload.len()].copy_from_slice(payload);
        offset += copy.padded_bytes();
        previous = copy.digest;
    }
    copy
}

fn unshared(error: &Arc<io::Error>) -> io::Error {
    io::Error::new(error.kind(), Arc::clone(error))
}

/// Continues the log after its last group.
fn continue_at_end(findings: &mut Findings) -> Handover {
    let (segment, end) = (findings.tail.segment, findings.tail.end);
    let superseded = std::mem::take(&mut findings.superseded);
    Handover { continues: (segment, end), cut_to: (segment > 0).then_some(end.into()), superseded }
}

/// Continues the log before the writes that may exist only in the page cache.
fn continue_at_proven(findings: &mut Findings) -> Handover {
    let (segment, end) = findings.proven;
    let kept = findings.used.partition_point(|(id, _)| *id <= segment);
    let mut superseded = std::mem::take(&mut findings.superseded);
    superseded.extend(findings.used.drain(kept..).map(|(id, _)| id));
    findings.empty_tail = 0;
    findings.backlog.is_overdue |= findings.has_unconfirmed;
    // These may hold the only durable original.
    findings.overlong.retain(|(id, _)| *id < segment);
    let cut_to = findings.used.last().filter(|(id, _)| *id == segment).map(|_| end.into());
    Handover { continues: findings.proven, cut_to, superseded }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{MemoryStorage, Stamp};

    #[test]
    fn latest_time_is_recovered_when_commit_times_decrease() {
        let storage = MemoryStorage::new();
        storage.assume_page_cache();
        let open = || Log::open(storage.clone(), Options { segment_bytes: 64 << 10, ..Options::default() }).unwrap();
        let (mut log, _) = open();
        for commit_time_ms in [500, 900, 100] {
            // A stored log may have times that go back.
            log.latest_time_ms = 0;
            log.append(1, b"x").unwrap();
            log.submit(&Stamp { commit_time_ms, ..Stamp::default() }).unwrap();
            log.wait().unwrap();
        }
        drop(log);
        for _ in 0..2 {
            let (log, recovered) = open();
            assert_eq!((recovered.latest_time_ms(), log.latest_time_ms()), (900, 900));
        }
    }
}
