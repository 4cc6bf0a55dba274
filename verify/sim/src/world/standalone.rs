//! What only a standalone server has: its own disk decides what is durable, and it must notice damage to that disk.

use seriatim_net::StartError;
use seriatim_wal::{FileName, OpenError};

use crate::disk::DiskWrite;
use crate::invariants;
use crate::log_reader::WrittenGroup;
use crate::mutex::lock;
use crate::probes::Probe;
use crate::violation::{CheckResult, ensure, violation};
use crate::world::{Phase, World};

/// The log of a standalone server, as the simulation has seen it written.
#[derive(Default)]
pub(crate) struct LocalLog {
    /// The durable groups, among which corruption picks its target.
    groups: Vec<DiskWrite>,
    /// A write that may or may not have survived. The log of the next server run decides.
    in_doubt: Option<DiskWrite>,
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

impl World {
    /// Follows a write that has reached the disk.
    pub fn persisted(&mut self, write: DiskWrite) -> CheckResult {
        let is_copy = WrittenGroup::read(&write.bytes).is_some_and(|group| group.is_copy);
        if is_copy { self.check_copy(write) } else { self.check_durable(write) }
    }

    /// The group that recovery writes again must be the in-doubt write or the last durable group.
    fn check_copy(&mut self, copy: DiskWrite) -> CheckResult {
        let is_original = |other: DiskWrite| {
            let groups = WrittenGroup::read(&copy.bytes).zip(WrittenGroup::read(&other.bytes));
            groups.is_some_and(|(copy, other)| copy.is_same_as(&other))
        };
        self.probes.hit(Probe::LastGroupCopied);
        let was_in_doubt = std::mem::take(&mut self.local_log.was_in_doubt);
        if self.local_log.in_doubt.take().is_some_and(is_original) {
            self.probes.hit(Probe::UntoldTailKept);
            return self.check_durable(copy);
        }
        self.probes.hit_if(was_in_doubt, Probe::TornTailCut);
        ensure(self.local_log.groups.pop().is_some_and(is_original), invariants::DURABLE, || {
            "recovery did not resume from the last durable group".to_owned()
        })?;
        self.note("copied", &[("segment", copy.segment)]);
        self.local_log.groups.push(copy);
        Ok(())
    }

    /// Checks a group that has become durable.
    fn check_durable(&mut self, persisted: DiskWrite) -> CheckResult {
        let Some(group) = WrittenGroup::read(&persisted.bytes) else {
            return violation(invariants::DURABLE, "a log write is not a valid group");
        };
        let first = group.first_lsn;
        let is_first_block = persisted.bytes.starts_with(b"SERIASEG");
        if let Some(in_doubt) = self.local_log.in_doubt.take()
            && first != self.reference.next_lsn()
        {
            self.probes.hit(Probe::UntoldTailKept);
            self.take_group(in_doubt)?;
        } else if is_first_block {
            self.probes.hit_if(self.local_log.was_in_doubt, Probe::TornTailCut);
        }
        self.local_log.was_in_doubt = false;
        self.probes.hit_if(is_first_block && self.nodes[0].server.is_some(), Probe::SegmentRolled);
        self.take_group(persisted)
    }

    fn take_group(&mut self, write: DiskWrite) -> CheckResult {
        self.check_group(&write.bytes)?;
        self.local_log.groups.push(write);
        Ok(())
    }

    /// Notes the write that a process left in doubt. A disk that has failed often fails the next start as well.
    pub fn record_last_write(&mut self) -> CheckResult {
        let one_in = if lock(&self.nodes[0].disk).has_failed { 3 } else { 12 };
        let in_doubt = lock(&self.nodes[0].disk).forget_failure();
        lock(&self.nodes[0].disk).behavior.fails_next = self.phase == Phase::Safety && self.once_in(one_in);
        // A copy is not a second in-doubt write: only its original matters.
        self.record_in_doubt(
            in_doubt.filter(|write| !WrittenGroup::read(&write.bytes).is_some_and(|group| group.is_copy)),
        )
    }

    /// Records an interrupted or failed write. The log of the next server run shows whether it survived.
    fn record_in_doubt(&mut self, in_doubt: Option<DiskWrite>) -> CheckResult {
        let Some(in_doubt) = in_doubt else { return Ok(()) };
        let Some(group) = WrittenGroup::read(&in_doubt.bytes) else {
            return violation(invariants::DURABLE, "a log write is not a valid group");
        };
        if let Some(before) = self.local_log.in_doubt.take()
            && group.first_lsn != self.reference.next_lsn()
        {
            self.take_group(before)?;
        }
        self.local_log.was_in_doubt = true;
        self.local_log.in_doubt = Some(in_doubt);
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

    /// Crashes the server and flips a bit in a durable group other than the last.
    pub fn damage(&mut self) -> CheckResult {
        self.crash(0)?;
        if self.local_log.damaged.is_some() {
            return Ok(());
        }
        let count = self.local_log.groups.len();
        let victim = self.rng.usize(..count.max(1));
        // Damage to the last group is indistinguishable from a torn write.
        let Some(persisted) = self.local_log.groups.get(victim).filter(|_| victim + 1 < count) else { return Ok(()) };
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
