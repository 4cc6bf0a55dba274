//! Finds the changed rows in an entry of a feed, whose pieces may end anywhere.

use seriatim_types::encoding::take_varint;

use crate::feed::rows::{ChangedRow, ENTRY_FORMAT};

/// No key of an entry is this long, so a longer unfinished key shows that the bytes are no entry.
const UNFINISHED_BYTES_MAX: usize = 128 << 10;

/// The state between two pieces of one entry.
#[derive(Clone, Default)]
pub(crate) struct EntryRows {
    has_begun: bool,
    is_malformed: bool,
    /// The start of a write whose key and lengths go on in the next piece.
    unfinished: Vec<u8>,
    /// The bytes of the last write's value that are still to come.
    value_left: usize,
}

impl EntryRows {
    /// Visits the rows of the next piece.
    pub fn read(&mut self, piece: &[u8], mut visit: impl FnMut(ChangedRow<'_>)) {
        let mut joined = std::mem::take(&mut self.unfinished);
        let mut rest = piece;
        if !joined.is_empty() {
            joined.extend_from_slice(piece);
            rest = &joined;
        }
        if !self.has_begun
            && let Some(format) = rest.split_off_first()
        {
            self.has_begun = true;
            self.is_malformed = *format != ENTRY_FORMAT;
        }
        while !self.is_malformed {
            let skipped = self.value_left.min(rest.len());
            self.value_left -= skipped;
            rest = &rest[skipped..];
            let Some((key, value_len, after)) = split_write(rest) else {
                self.is_malformed = rest.len() > UNFINISHED_BYTES_MAX;
                self.unfinished.extend_from_slice(rest);
                return;
            };
            if let Some(changed) = ChangedRow::of_write(key, value_len) {
                visit(changed);
            }
            self.value_left = value_len.unwrap_or(0);
            rest = after;
        }
    }

    /// Whether the pieces so far are a whole entry of a database. Other users of feeds log any bytes.
    pub fn is_whole(&self) -> bool {
        self.has_begun && !self.is_malformed && self.unfinished.is_empty() && self.value_left == 0
    }
}

/// Splits off the key of a write and the length of its value. `None` if the bytes end before that.
fn split_write(mut bytes: &[u8]) -> Option<(&[u8], Option<usize>, &[u8])> {
    let key_len = usize::try_from(take_varint(&mut bytes).ok()?).ok()?;
    let key = bytes.split_off(..key_len)?;
    let value_len = usize::try_from(take_varint(&mut bytes).ok()?).ok()?.checked_sub(1);
    Some((key, value_len, bytes))
}

#[cfg(all(test, not(loom)))]
mod tests {
    use super::*;

    fn rows_of(pieces: &[&[u8]]) -> Option<Vec<(Vec<u8>, bool)>> {
        let (mut entry, mut rows) = (EntryRows::default(), Vec::new());
        for piece in pieces {
            entry.read(piece, |changed| rows.push((changed.row.to_vec(), changed.is_delete)));
        }
        entry.is_whole().then_some(rows)
    }

    #[test]
    fn rows_are_found_wherever_the_pieces_end() {
        let entry = [&b"\x01\x01a\x81\x01"[..], &[1; 128], b"\x02\xfem\x02x\x03\xfcbb\x01\x01c\0"].concat();
        let expected = Some(vec![(b"a".to_vec(), false), (b"bb".to_vec(), false), (b"c".to_vec(), true)]);
        for first in 0..entry.len() {
            for second in first..=entry.len() {
                assert_eq!(rows_of(&[&entry[..first], &entry[first..second], &entry[second..]]), expected);
            }
        }
        for other in [&b""[..], b"\x02\x01a\0", &entry[..20], &entry[..entry.len() - 1]] {
            assert_eq!(rows_of(&[other]), None);
        }
    }
}
