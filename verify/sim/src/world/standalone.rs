//! What only a standalone server has: its own disk decides what is durable, and it must notice damage to that disk.

use std::collections::VecDeque;

use seriatim_net::StartError;
use seriatim_wal::{BLOCK_BYTES, FileName, OpenError};

use crate::disk::DiskWrite;
use crate::invariants;
use crate::log_reader::WrittenGroup;
use crate::mutex::lock;
use crate::probes::Probe;
use crate::violation::{CheckResult, Violation, ensure, violation};
use crate::world::{Phase, World};

/// The log of a standalone server, as the simulation has seen it written.
#[derive(Default)]
pub(crate) struct LocalLog {
    /// The durable groups, among which corruption picks its target.
    groups: Vec<DiskWrite>,
    /// Writes that may or may not have survived, in order. The log of the next server run decides.
    in_doubt: VecDeque<DiskWrite>,
    was_in_doubt: bool,
    /// The current corruption on the disk.
    damaged: Option<Damage>,
}

/// A flipped bit on the disk.
#[derive(Clone, Copy, Debug)]
struct Damage {
    file: FileName,
    offset: u64,
    bit: u8,
    /// False if the bit is in the only usable image.
    leaves_image: bool,
}

impl LocalLog {
    /// A server has started, so it does not need the damaged file.
    pub fn forget_damage(&mut self) {
        self.damaged = None;
    }
}

/// Splits a write into its groups. The first keeps the segment's first block.
fn split_into_groups(mut write: DiskWrite) -> Vec<DiskWrite> {
    let mut groups = Vec::new();
    while let Some(end) = WrittenGroup::read(&write.bytes).map(|group| group.padded_end()) {
        let rest = DiskWrite { offset: write.offset + end as u64, bytes: write.bytes.split_off(end), ..write };
        groups.push(std::mem::replace(&mut write, rest));
    }
    groups
}

fn is_same_group(one: &DiskWrite, other: &DiskWrite) -> bool {
    let groups = WrittenGroup::read(&one.bytes).zip(WrittenGroup::read(&other.bytes));
    groups.is_some_and(|(one, other)| one.is_same_as(&other))
}

/// Whether the header of the group `last` says that `group` was durable before it.
fn proves(last: &DiskWrite, group: &DiskWrite) -> bool {
    let overlap = WrittenGroup::read(&last.bytes).map_or(0, |last| u64::from(last.overlap) * BLOCK_BYTES as u64);
    let group_end = group.offset + group.bytes.len() as u64;
    group.segment != last.segment || group_end + overlap <= last.offset
}

impl World {
    /// Follows a write that has reached the disk.
    pub fn persisted(&mut self, write: DiskWrite) -> CheckResult {
        let is_copy = WrittenGroup::read(&write.bytes).is_some_and(|group| group.is_copy);
        if is_copy { self.check_copy(write) } else { self.check_durable(write) }
    }

    /// The groups that recovery writes again must be the last durable groups, followed by the first of those in doubt.
    fn check_copy(&mut self, write: DiskWrite) -> CheckResult {
        self.probes.hit(Probe::LastGroupCopied);
        self.note("copied", &[("segment", write.segment)]);
        let copies = split_into_groups(write);
        self.probes.hit_if(copies.len() > 1, Probe::SeveralGroupsCopied);
        let was_in_doubt = std::mem::take(&mut self.local_log.was_in_doubt);
        let in_doubt = std::mem::take(&mut self.local_log.in_doubt);
        let last = copies.last().expect("a copy has a group");
        let kept = in_doubt.iter().position(|other| is_same_group(last, other)).map_or(0, |place| place + 1);
        self.probes.hit_if(kept > 0, Probe::UntoldTailKept);
        self.probes.hit_if(was_in_doubt && kept == 0, Probe::TornTailCut);
        in_doubt.into_iter().take(kept).try_for_each(|write| self.take_group(write))?;
        let groups = &mut self.local_log.groups;
        let originals = groups.split_off(groups.len().saturating_sub(copies.len()));
        let is_whole = originals.len() == copies.len();
        let is_faithful =
            is_whole && copies.iter().zip(&originals).all(|(copy, original)| is_same_group(copy, original));
        groups.extend(copies);
        ensure(is_faithful, invariants::DURABLE, || "recovery did not resume from the last durable group".to_owned())
    }

    /// Checks a group that has become durable.
    fn check_durable(&mut self, persisted: DiskWrite) -> CheckResult {
        let Some(group) = WrittenGroup::read(&persisted.bytes) else {
            return violation(invariants::DURABLE, "a log write is not a valid group");
        };
        let is_first_block = persisted.bytes.starts_with(b"SERIASEG");
        self.probes.hit_if(group.overlap > 0, Probe::SeveralGroupsInFlight);
        if self.keep_in_doubt_before(group.first_lsn)? {
            self.probes.hit(Probe::UntoldTailKept);
        } else if is_first_block {
            self.probes.hit_if(self.local_log.was_in_doubt, Probe::TornTailCut);
        }
        self.local_log.was_in_doubt = false;
        self.probes.hit_if(is_first_block && self.nodes[0].server.is_some(), Probe::SegmentRolled);
        self.take_group(persisted)
    }

    /// A later write begins with record `first_lsn`, so the writes in doubt before it have survived. Returns whether there were any.
    fn keep_in_doubt_before(&mut self, first_lsn: u64) -> Result<bool, Violation> {
        let mut has_kept = false;
        for write in std::mem::take(&mut self.local_log.in_doubt) {
            if first_lsn != self.reference.next_lsn() {
                self.take_group(write)?;
                has_kept = true;
            }
        }
        Ok(has_kept)
    }

    fn take_group(&mut self, write: DiskWrite) -> CheckResult {
        self.check_group(&write.bytes)?;
        self.local_log.groups.push(write);
        Ok(())
    }

    /// Notes the writes that a process left in doubt. A disk that has failed often fails the next start as well.
    pub fn record_last_write(&mut self) -> CheckResult {
        let one_in = if lock(&self.nodes[0].disk).has_failed { 3 } else { 12 };
        let in_doubt = lock(&self.nodes[0].disk).forget_failure();
        lock(&self.nodes[0].disk).behavior.fails_next = self.phase == Phase::Safety && self.once_in(one_in);
        let Some(first) = in_doubt.front() else { return Ok(()) };
        let Some(group) = WrittenGroup::read(&first.bytes) else {
            return violation(invariants::DURABLE, "a log write is not a valid group");
        };
        // A copy adds no doubt: only its originals matter.
        if !group.is_copy {
            self.keep_in_doubt_before(group.first_lsn)?;
            self.local_log.was_in_doubt = true;
            self.local_log.in_doubt = in_doubt;
        }
        Ok(())
    }

    /// Removes the cause of a refused start, as an operator would. Returns false if there was no such cause.
    pub fn follow_refused_start(&mut self, error: &StartError, has_failed: bool) -> bool {
        let damaged = self.local_log.damaged;
        let is_full = |kind| matches!(kind, std::io::ErrorKind::StorageFull);
        match error {
            StartError::Open(OpenError::Missing { .. }) if damaged.is_some_and(|damage| !damage.leaves_image) => {
                self.probes.hit(Probe::OnlyImageDamaged);
                self.repair();
            }
            StartError::Open(OpenError::Corrupt { .. }) if damaged.is_some() => {
                self.probes.hit(Probe::DamageRefused);
                self.repair();
            }
            // A damaged group without a successor looks unfinished, and only the image that covers it shows the loss.
            StartError::Open(OpenError::Missing { last, .. })
                if damaged.is_some_and(|damage| matches!(damage.file, FileName::Segment(_)))
                    && lock(&self.nodes[0].disk).images().any(|(image, _)| image == FileName::Image(last.0)) =>
            {
                self.repair();
            }
            // The history, or the truncated segment before that group, may show it too.
            StartError::Open(OpenError::Cut { .. })
                if damaged.is_some_and(|damage| matches!(damage.file, FileName::Segment(_))) =>
            {
                self.repair();
            }
            StartError::FirstGroup { .. } => {
                self.probes.hit(Probe::FirstGroupRefused);
            }
            StartError::Open(OpenError::Io { source, .. }) if is_full(source.kind()) => {
                self.probes.hit(Probe::FirstGroupRefused);
            }
            StartError::Open(OpenError::Io { .. }) if has_failed => {
                self.probes.hit(Probe::CopyFailed);
            }
            StartError::Log(_) => {}
            _ => return false,
        }
        true
    }

    /// Crashes the server and flips a bit in a durable group that a later group proves durable.
    pub fn damage(&mut self) -> CheckResult {
        self.crash(0)?;
        if self.local_log.damaged.is_some() {
            return Ok(());
        }
        let count = self.local_log.groups.len();
        let victim = self.rng.usize(..count.max(1));
        // Damage to any other group is indistinguishable from a torn write.
        let is_proven = |group: &&DiskWrite| self.local_log.groups.last().is_some_and(|last| proves(last, group));
        let Some(persisted) = self.local_log.groups.get(victim).filter(is_proven) else { return Ok(()) };
        let mut disk = lock(&self.nodes[0].disk);
        let Some(group) = WrittenGroup::read(&persisted.bytes).filter(|_| disk.holds(persisted)) else { return Ok(()) };
        let at = self.rng.usize(group.header_at..group.end());
        let (segment, offset, bit) = (persisted.segment, persisted.offset + at as u64, self.rng.u8(..8));
        let file = FileName::Segment(segment);
        if disk.flip(file, offset, bit) {
            self.local_log.damaged = Some(Damage { file, offset, bit, leaves_image: true });
        }
        drop(disk);
        self.note("damaged", &[("segment", segment), ("offset", offset)]);
        Ok(())
    }

    /// Crashes the server and flips a bit in the newest image.
    pub fn damage_image(&mut self) -> CheckResult {
        self.crash(0)?;
        let mut disk = lock(&self.nodes[0].disk);
        // With `images_kept` at 1 an older image may still exist, but the log that follows it is gone.
        let leaves_image = disk.images().count() > 1 && self.knobs.options.log.images_kept > 1;
        let Some((file, length)) = disk.images().next_back().filter(|_| self.local_log.damaged.is_none()) else {
            return Ok(());
        };
        let (offset, bit) = (self.rng.u64(..length as u64), self.rng.u8(..8));
        if disk.flip(file, offset, bit) {
            self.local_log.damaged = Some(Damage { file, offset, bit, leaves_image });
        }
        drop(disk);
        self.note("damaged an image", &[("offset", offset), ("others", leaves_image.into())]);
        Ok(())
    }

    /// Restores the flipped bit.
    pub fn repair(&mut self) {
        if let Some(Damage { file, offset, bit, .. }) = self.local_log.damaged.take() {
            lock(&self.nodes[0].disk).flip(file, offset, bit);
        }
    }
}
