//! Sorts many items by their rows.

use std::array;

/// The items in the order of their rows. For speed, the eight bytes after the prefix that all rows share are compared as one
/// number. Whole rows are compared only if these numbers are equal.
#[doc(hidden)]
pub fn in_row_order<T>(items: &[T], row_of: impl Fn(&T) -> &[u8]) -> impl Iterator<Item = &T> {
    let mut shared = items.first().map_or(&[][..], &row_of);
    for item in items {
        while !row_of(item).starts_with(shared) {
            shared = &shared[..shared.len() - 1];
        }
    }
    let leading_bytes = |row: &[u8]| {
        let rest = &row[shared.len()..];
        let padded = rest.first_chunk().copied().unwrap_or_else(|| array::from_fn(|at| *rest.get(at).unwrap_or(&0)));
        u64::from_be_bytes(padded)
    };
    let mut sorted = Vec::from_iter(items.iter().map(|item| (leading_bytes(row_of(item)), item)));
    sorted.sort_unstable_by(|(left, first), (right, second)| {
        left.cmp(right).then_with(|| row_of(first).cmp(row_of(second)))
    });
    sorted.into_iter().map(|(_, item)| item)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_are_ordered_also_where_their_numbers_are_equal() {
        let ascending: [&[u8]; 9] =
            [b"", b"\0", b"\0\0", b"\0\x01", b"1234567", b"12345678", b"12345678\0", b"12345678a", b"\xff"];
        for shared in [&b""[..], b"table\0\x01"] {
            let rows = ascending.map(|rest| [shared, rest].concat());
            let mut shuffled = rows.clone();
            shuffled.reverse();
            for _ in 0..rows.len() {
                shuffled.rotate_left(1);
                assert!(in_row_order(&shuffled, |row| row).eq(&rows));
            }
        }
    }
}
