//! For fuzz targets: reading a directory in memory as a start would, and checksums made right where bytes were changed.

use std::sync::Arc;

use crate::error::OpenError;
use crate::field::{BLOCK_BYTES, put_u128, seal, u32_at, u128_at};
use crate::group::{GROUP_HEADER_BYTES, GroupHeader, digest, padded_group_bytes};
use crate::options::Options;
use crate::ownership::identify;
use crate::recovered::Recovered;
use crate::recovery::recover as recover_from;
use crate::segment::{HEADER_BYTES, SegmentHeader};
use crate::storage::memory::MemoryStorage;

/// What a start would find.
///
/// # Errors
/// What a start would be refused for.
pub fn recover(mut storage: MemoryStorage, options: &Options) -> Result<Recovered, OpenError> {
    let (store, listing) = identify(&mut storage, options.store, options.created_ms)?;
    let (found, suspicions) = recover_from(&mut storage, store, &listing, options, None, Arc::new(()))?;
    suspicions.clear()?;
    Ok(found.recovered)
}

/// Makes the checksums and the chain of digests of a segment file right, as far as groups follow each other in it.
pub fn reseal(file: &mut [u8]) {
    if file.len() < BLOCK_BYTES {
        return;
    }
    seal(&mut file[..HEADER_BYTES]);
    let mut previous = SegmentHeader::digest_in(file);
    let mut offset = BLOCK_BYTES;
    while offset + GROUP_HEADER_BYTES <= file.len() && GroupHeader::has_magic(&file[offset..]) {
        let group = &mut file[offset..];
        let payload_bytes = u32_at(group, 96) as usize;
        let padded = padded_group_bytes(payload_bytes);
        if padded > group.len() {
            return;
        }
        put_u128(group, 112, previous);
        let digest = digest(group, &group[GROUP_HEADER_BYTES..][..payload_bytes]);
        put_u128(group, 128, digest.0);
        seal(&mut group[..GROUP_HEADER_BYTES]);
        previous = u128_at(group, 128);
        offset += padded;
    }
}
