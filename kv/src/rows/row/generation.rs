//! The generation of a table in its rows. Emptying or dropping a table begins a new generation, whose rows have another
//! prefix than the old rows (`replication/generations.rs`).
//!
//! ```text
//! generation 0     escaped(table) 00 01 …
//! later ones       F5 · digits · escaped(table) 00 01 …        digit = 80 + six bits, the highest bits first
//! ```
//!
//! No UTF-8 text starts with `F5` or with a digit, and neither is a zero byte. So the digits end where the name begins,
//! and code that searches for the terminator of the name needs to know nothing of generations.

use std::sync::Arc;

use seriatim_core::ChangeId;
use seriatim_core::feed::rows::GENERATION_MARK as MARK;

use super::{Shape, Table};

const DIGIT_BITS: u32 = 6;
/// The two highest bits of each digit.
const DIGIT: u8 = 0x80;
const DIGIT_VALUE: u8 = (1 << DIGIT_BITS) - 1;
/// The most bytes that a generation adds to a row.
pub(crate) const GENERATION_BYTES_MAX: usize = 1 + u64::BITS.div_ceil(DIGIT_BITS) as usize;

/// Moves a row of generation 0, or the prefix of its table, into a generation.
pub(crate) fn row_in_generation(row: &[u8], generation: u64) -> Vec<u8> {
    if generation == 0 {
        return row.to_vec();
    }
    let digit_count = (u64::BITS - generation.leading_zeros()).div_ceil(DIGIT_BITS);
    let digit = |place: u32| DIGIT | ((generation >> (DIGIT_BITS * place)) as u8 & DIGIT_VALUE);
    let mut moved = Vec::with_capacity(1 + digit_count as usize + row.len());
    moved.push(MARK);
    moved.extend((0..digit_count).rev().map(digit));
    moved.extend_from_slice(row);
    moved
}

/// Splits a row into its generation, and the row that the same key has in generation 0. A row without a well-formed
/// generation is returned whole.
#[inline]
pub fn split_generation(row: &[u8]) -> (u64, &[u8]) {
    match row {
        [MARK, rest @ ..] => decode_digits(rest).unwrap_or((0, row)),
        _ => (0, row),
    }
}

fn decode_digits(bytes: &[u8]) -> Option<(u64, &[u8])> {
    let digit_count = bytes.iter().take_while(|byte| **byte & !DIGIT_VALUE == DIGIT).count();
    let (digits, rest) = bytes.split_at(digit_count);
    let mut generation = 0_u64;
    for digit in digits {
        generation = generation.checked_mul(1 << DIGIT_BITS)? | u64::from(digit & DIGIT_VALUE);
    }
    // A leading zero would give one generation a second prefix.
    (*digits.first()? != DIGIT).then_some((generation, rest))
}

impl Table {
    /// The generation whose rows this value encodes. It is 0 for every table that a program holds.
    pub(crate) fn generation(&self) -> u64 {
        self.shape.generation
    }

    /// The table of the same name and kind, with the rows of another generation. The result is not pinned.
    pub(crate) fn in_generation(&self, generation: u64) -> Table {
        if generation == self.shape.generation {
            return Table { is_pinned: false, ..self.clone() };
        }
        let prefix = row_in_generation(split_generation(&self.shape.prefix).1, generation);
        let fingerprint = self.shape.fingerprint ^ ChangeId::of(&self.shape.prefix).0 ^ ChangeId::of(&prefix).0;
        let shape = Shape { prefix: prefix[..].into(), generation, fingerprint, ..Shape::clone(&self.shape) };
        Table { shape: shape.into(), is_pinned: false }
    }

    /// Whether both have one name, kind and generation.
    #[inline]
    pub(crate) fn is_same_as(&self, other: &Table) -> bool {
        Arc::ptr_eq(&self.shape, &other.shape) || (self == other && self.generation() == other.generation())
    }

    /// The table as a program knows it: only a name and a kind.
    pub(crate) fn without_generation(&self) -> Table {
        self.in_generation(0)
    }

    /// Says that the generation is right for the snapshot at which the table will be used, so that a transaction need
    /// not look the generation up. A pinned table must not be handed to a program.
    pub(crate) fn pinned(self) -> Table {
        Table { is_pinned: true, ..self }
    }

    #[inline]
    pub(crate) fn is_pinned(&self) -> bool {
        self.is_pinned
    }

    /// A hash of the name alone.
    #[inline]
    pub(crate) fn name_id(&self) -> ChangeId {
        self.shape.name_id
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rows::counter::rows::beside;
    use crate::rows::row::split;

    #[test]
    fn generations_have_separate_rows_and_equal_ids() {
        let mut ranges = Vec::new();
        for name in ["", "t", "\0", "é"] {
            let named = Table::new(name).with_adds();
            for generation in [0, 1, 63, 64, 4096, u64::MAX] {
                let table = named.in_generation(generation);
                let row = table.row(b"k").unwrap();
                assert_eq!(split(&row).unwrap(), (name.to_owned(), b"k".to_vec()));
                assert_eq!(table.change_id(b"k").unwrap(), named.change_id(b"k").unwrap());
                let decoded = Table::of_prefix(&row).unwrap().with_stored_kind(&table.encode_kind()).unwrap();
                assert_eq!((decoded.generation(), decoded.identity()), (generation, table.identity()));
                assert_eq!(table.without_generation().identity(), named.identity());
                let (start, end) = table.rows(&..).unwrap();
                ranges.push((start, beside(&end)));
            }
        }
        ranges.sort();
        assert!(ranges.array_windows().all(|[(_, end), (start, _)]| end <= start));
        assert_eq!(Table::new("t").in_generation(65).prefix(), b"\xf5\x81\x81t\0\x01");
    }

    #[test]
    fn malformed_generation_is_corrupt() {
        for start in [&b"\xf5"[..], b"\xf5\x80\x81", b"\xf5\xbf\xbf\xbf\xbf\xbf\xbf\xbf\xbf\xbf\xbf\xbf"] {
            assert!(split(&[start, b"t\0\x01k\0\x01"].concat()).is_err(), "{start:?}");
        }
    }
}
