//! Record encoding: kind, length, payload. The caller defines the kinds.

use crate::lsn::Lsn;

/// One record of a group.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Record<'a> {
    /// Its number.
    pub lsn: Lsn,
    /// The caller's record type, opaque to the log.
    pub kind: u8,
    /// The caller's data.
    pub payload: &'a [u8],
}

/// Maximum bytes of a record besides its payload: the kind and a five-byte length.
pub(crate) const RECORD_OVERHEAD_MAX: usize = 6;

/// The encoded size of a record.
#[inline]
pub(crate) fn record_bytes(payload_bytes: usize) -> usize {
    let length_bytes = match payload_bytes {
        0..0x80 => 1,
        0x80..0x4000 => 2,
        0x4000..0x20_0000 => 3,
        0x20_0000..0x1000_0000 => 4,
        _ => 5,
    };
    1 + length_bytes + payload_bytes
}

/// Writes a record at the front of `out`, which holds [`record_bytes`] at least.
#[inline]
pub(crate) fn put_record(out: &mut [u8], kind: u8, payload: &[u8]) {
    out[0] = kind;
    let mut at = 1;
    let mut length = u32::try_from(payload.len()).expect("a payload within the record limit");
    while length >= 0x80 {
        out[at] = length as u8 | 0x80;
        length >>= 7;
        at += 1;
    }
    out[at] = length as u8;
    out[at + 1..at + 1 + payload.len()].copy_from_slice(payload);
}

/// Decodes the record at the front of `bytes` and advances past it; `None` if it is malformed.
#[inline(always)]
fn take_record<'a>(bytes: &mut &'a [u8]) -> Option<(u8, &'a [u8])> {
    if let [kind, length @ ..0x80, rest @ ..] = *bytes {
        let payload;
        (payload, *bytes) = rest.split_at_checked(usize::from(*length))?;
        return Some((*kind, payload));
    }
    let (kind, mut rest) = bytes.split_first()?;
    let mut length = 0u64;
    for shift in (0..35).step_by(7) {
        let (byte, after) = rest.split_first()?;
        rest = after;
        length |= u64::from(byte & 0x7f) << shift;
        if byte & 0x80 == 0 {
            let (payload, after) = rest.split_at_checked(usize::try_from(length).ok()?)?;
            *bytes = after;
            return Some((*kind, payload));
        }
    }
    None
}

/// Whether `payload` is exactly `count` records.
pub(crate) fn are_records(mut payload: &[u8], count: u32) -> bool {
    let mut seen = 0u32;
    while !payload.is_empty() {
        if seen == count || take_record(&mut payload).is_none() {
            return false;
        }
        seen += 1;
    }
    seen == count
}

/// Encoded records, to be appended to a log together.
#[derive(Clone, Debug, Default)]
pub struct RecordBuffer {
    bytes: Vec<u8>,
    count: u32,
}

impl RecordBuffer {
    /// Removes all records and keeps the memory.
    pub fn clear(&mut self) {
        self.bytes.clear();
        self.count = 0;
    }

    /// Adds a record.
    pub fn push(&mut self, kind: u8, payload: &[u8]) {
        let start = self.bytes.len();
        self.bytes.resize(start + record_bytes(payload.len()), 0);
        put_record(&mut self.bytes[start..], kind, payload);
        self.count += 1;
    }

    /// Adds a record whose length is not known yet. `put_payload` may only append to the bytes that it gets.
    #[inline]
    pub fn push_with(&mut self, kind: u8, put_payload: impl FnOnce(&mut Vec<u8>)) {
        let start = self.bytes.len();
        self.bytes.extend_from_slice(&[kind, 0]);
        put_payload(&mut self.bytes);
        let mut length = self.bytes.len() - start - 2;
        let mut at = start + 1;
        while length >= 0x80 {
            self.bytes.insert(at, length as u8 | 0x80);
            (length, at) = (length >> 7, at + 1);
        }
        self.bytes[at] = length as u8;
        self.count += 1;
    }

    /// The records, numbered from 0.
    pub fn records(&self) -> Records<'_> {
        Records::new(Lsn(0), &self.bytes)
    }

    /// The records as they are stored.
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    pub(crate) fn count(&self) -> u32 {
        self.count
    }
}

/// The records of a group in order.
#[derive(Clone, Debug)]
pub struct Records<'a> {
    next: Lsn,
    bytes: &'a [u8],
}

impl<'a> Records<'a> {
    pub(crate) fn new(first: Lsn, payload: &'a [u8]) -> Records<'a> {
        Records { next: first, bytes: payload }
    }

    /// Skips the records up to and including `lsn`.
    pub(crate) fn after(mut self, lsn: Lsn) -> Records<'a> {
        while self.next <= lsn && self.next().is_some() {}
        self
    }
}

impl<'a> Iterator for Records<'a> {
    type Item = Record<'a>;

    #[inline(always)]
    fn next(&mut self) -> Option<Record<'a>> {
        if self.bytes.is_empty() {
            return None;
        }
        // The group's digest and framing were verified, or this process built it.
        let (kind, payload) = take_record(&mut self.bytes).expect("records of a checked group");
        let lsn = self.next;
        self.next = lsn.plus(1);
        Some(Record { lsn, kind, payload })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_round_trip_at_varint_boundaries() {
        for bytes in [0usize, 1, 0x7f, 0x80, 0x3fff, 0x4000, 0x1f_ffff, 0x20_0000] {
            let payload = vec![0x5a; bytes];
            let mut out = vec![0xff; record_bytes(bytes)];
            put_record(&mut out, 9, &payload);
            assert!(are_records(&out, 1));
            assert!(!are_records(&out, 2));
            let read: Vec<_> = Records::new(Lsn(3), &out).collect();
            assert_eq!(read, [Record { lsn: Lsn(3), kind: 9, payload: &payload[..] }]);
        }
    }

    #[test]
    fn truncated_record_or_oversized_length_is_rejected() {
        let mut out = vec![0; record_bytes(200)];
        put_record(&mut out, 1, &[7; 200]);
        for cut in 1..out.len() {
            assert!(!are_records(&out[..cut], 1), "cut at {cut}");
        }
        assert!(!are_records(&[1, 0x80, 0x80, 0x80, 0x80, 0x80, 0x00], 1));
        assert!(!are_records(&[1, 0xff, 0xff, 0xff, 0xff, 0x7f], 1));
        assert!(are_records(&[], 0));
    }
}
