//! Support for fuzz targets: in-memory recovery, and repair of checksums after mutation.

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

/// Runs recovery without opening a writer.
///
/// # Errors
/// The errors that recovery would report at startup.
pub fn recover(mut storage: MemoryStorage, options: &Options) -> Result<Recovered, OpenError> {
    let (identified, listing) = identify(&mut storage, options.store, options.created_ms)?;
    let store = identified.identity.store;
    let (found, tail_checks) = recover_from(&mut storage, store, &listing, options, None, None, Arc::new(()))?;
    tail_checks.run()?;
    Ok(found.recovered)
}

/// Recomputes the checksums and digest chain for the consecutive groups of a segment file.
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
