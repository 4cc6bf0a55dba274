//! Detached groups: groups outside a segment, as cluster members replicate them.
//!
//! The encoding is that of a group in a segment, with the location fields zero. Header, digest and chain therefore have
//! one format on disk and on the wire, and one verifier.

use crate::field::u128_at;
use crate::group::{Digest, Fault, GROUP_HEADER_BYTES, Group, GroupHeader, Stamp, digest};
use crate::identity::{Origin, SequencerId};
use crate::lsn::Lsn;
use crate::record::{RecordBuffer, are_records, put_record, record_bytes};

/// A builder for a group to replicate.
#[derive(Debug)]
pub struct DetachedGroup {
    /// Space for the header, then the records.
    bytes: Vec<u8>,
    records: u32,
}

impl Default for DetachedGroup {
    fn default() -> DetachedGroup {
        DetachedGroup { bytes: vec![0; GROUP_HEADER_BYTES], records: 0 }
    }
}

impl DetachedGroup {
    /// The number of records.
    pub fn records(&self) -> u32 {
        self.records
    }

    /// Bytes of the records.
    pub fn payload_bytes(&self) -> usize {
        self.bytes.len() - GROUP_HEADER_BYTES
    }

    /// The group's size, including its header, after adding a record with `payload_bytes`.
    pub fn bytes_with(&self, payload_bytes: usize) -> usize {
        self.bytes.len() + record_bytes(payload_bytes)
    }

    /// Adds a record, of at most 16 MiB.
    pub fn push(&mut self, kind: u8, payload: &[u8]) {
        let at = self.bytes.len();
        self.bytes.resize(at + record_bytes(payload.len()), 0);
        put_record(&mut self.bytes[at..], kind, payload);
        self.records += 1;
    }

    /// Adds several records.
    pub fn push_all(&mut self, records: &RecordBuffer) {
        self.bytes.extend_from_slice(records.bytes());
        self.records += records.count();
    }

    /// Finishes the group and returns its header and encoding. `first` is the LSN of its first record, `previous` the
    /// digest of the preceding group.
    pub fn seal(mut self, store: SequencerId, stamp: &Stamp, first: Lsn, previous: Digest) -> (GroupHeader, Vec<u8>) {
        let (head, payload) = self.bytes.split_at_mut(GROUP_HEADER_BYTES);
        let mut header = GroupHeader {
            segment: 0,
            block: 0,
            stamp: *stamp,
            first,
            records: self.records,
            payload_bytes: u32::try_from(payload.len()).expect("a group within its limit"),
            previous,
            digest: Digest::default(),
        };
        header.seal(Origin { store, segment: 0, salt: 0 }, head, payload);
        (header, self.bytes)
    }
}

impl GroupHeader {
    /// The unverified sequencer ID in a detached group, for inspection.
    pub fn store_of_loose(bytes: &[u8]) -> Option<SequencerId> {
        (bytes.len() >= GROUP_HEADER_BYTES).then(|| SequencerId(u128_at(bytes, 16)))
    }

    /// Reads the header of a detached group without verifying its records.
    ///
    /// # Errors
    /// If the header is missing or damaged, or has another sequencer ID.
    pub fn of_loose(bytes: &[u8], store: SequencerId) -> Result<GroupHeader, Fault> {
        GroupHeader::read(bytes, 0, Origin { store, segment: 0, salt: 0 })
    }
}

impl<'a> Group<'a> {
    /// A detached group that this process has sealed, or has verified before.
    ///
    /// # Panics
    /// If the header gives another length.
    pub fn of_verified(header: GroupHeader, bytes: &'a [u8]) -> Group<'a> {
        Group::new(header, &bytes[GROUP_HEADER_BYTES..], Lsn::ZERO)
    }

    /// Reads a detached group and verifies every byte.
    ///
    /// # Errors
    /// If the group is damaged or has another sequencer ID.
    pub fn of_loose(bytes: &'a [u8], store: SequencerId) -> Result<Group<'a>, Fault> {
        let header = GroupHeader::of_loose(bytes, store)?;
        let payload = &bytes[GROUP_HEADER_BYTES..];
        if payload.len() != header.payload_bytes as usize {
            return Err(Fault::Length { payload_bytes: header.payload_bytes });
        }
        if digest(bytes, payload) != header.digest {
            return Err(Fault::Digest);
        }
        if !are_records(payload, header.records) {
            return Err(Fault::Records);
        }
        Ok(Group::of_verified(header, bytes))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detached_group_round_trips_and_detects_bit_flips() {
        let mut group = DetachedGroup::default();
        group.push(1, b"begin");
        group.push(2, &[9; 300]);
        let stamp = Stamp { token: 3, ..Stamp::default() };
        let (header, mut bytes) = group.seal(SequencerId(5), &stamp, Lsn(7), Digest(11));
        let read = Group::of_loose(&bytes, SequencerId(5)).unwrap();
        assert_eq!(*read.header(), header);
        assert_eq!(
            read.records().map(|record| (record.lsn, record.kind)).collect::<Vec<_>>(),
            [(Lsn(7), 1), (Lsn(8), 2)]
        );
        assert_eq!(Group::of_loose(&bytes, SequencerId(6)).unwrap_err(), Fault::OtherUse);
        for bit in 0..bytes.len() * 8 {
            bytes[bit / 8] ^= 1 << (bit % 8);
            assert!(Group::of_loose(&bytes, SequencerId(5)).is_err(), "bit {bit}");
            bytes[bit / 8] ^= 1 << (bit % 8);
        }
        bytes.push(0);
        assert!(matches!(Group::of_loose(&bytes, SequencerId(5)), Err(Fault::Length { .. })));
    }
}
