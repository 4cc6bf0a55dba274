//! Verifies the groups of one segment, in order.

use std::convert::Infallible;

use crate::field::BLOCK_BYTES;
use crate::group::{Digest, Fault, GroupHeader};
use crate::identity::Origin;
use crate::lsn::Lsn;

/// Verifies a segment's groups up to `end`, starting from LSN `next` and digest `previous`, and calls `each` for every
/// valid one. Returns the offset reached, and the fault there if it is before `end`.
pub(crate) fn verify_groups(
    origin: Origin,
    bytes: &[u8],
    end: usize,
    start: (Lsn, Digest),
    each: impl FnMut(usize, &GroupHeader),
) -> (usize, Option<Fault>) {
    let Ok(verified) = verify_fetching::<Infallible>(origin, bytes, end, start, |_| Ok(()), each);
    verified
}

/// As [`verify_groups`], and reads no byte before `fetch_to` has succeeded for an offset after it.
pub(crate) fn verify_fetching<E>(
    origin: Origin,
    bytes: &[u8],
    end: usize,
    (mut next, mut previous): (Lsn, Digest),
    mut fetch_to: impl FnMut(usize) -> Result<(), E>,
    mut each: impl FnMut(usize, &GroupHeader),
) -> Result<(usize, Option<Fault>), E> {
    let mut offset = BLOCK_BYTES;
    while offset < end {
        fetch_group(bytes, offset, origin, &mut fetch_to)?;
        match GroupHeader::check(bytes, offset, end, origin, next, previous) {
            Ok(group) => {
                each(offset, &group);
                offset += group.padded_bytes();
                (next, previous) = (group.next(), group.digest);
            }
            Err(fault) => return Ok((offset, Some(fault))),
        }
    }
    Ok((offset, None))
}

/// Fetches the block at `offset`, and the whole group if the block has a valid header.
pub(crate) fn fetch_group<E>(
    bytes: &[u8],
    offset: usize,
    origin: Origin,
    mut fetch_to: impl FnMut(usize) -> Result<(), E>,
) -> Result<(), E> {
    fetch_to(offset + BLOCK_BYTES)?;
    GroupHeader::read(bytes, offset, origin).map_or(Ok(()), |group| fetch_to(offset + group.padded_bytes()))
}
