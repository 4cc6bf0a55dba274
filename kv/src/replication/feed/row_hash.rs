//! The hash by which the mirror and the cache find a row. It is computed once, when an entry is decoded.

use std::hash::BuildHasher;
use std::sync::LazyLock;

use foldhash::quality::RandomState;

use crate::replication::setup::manifest::Placement;

/// The seed is random, because a client could easily find keys whose placements share 31 bits.
static HASHER: LazyLock<RandomState> = LazyLock::new(RandomState::default);

const IS_ADD: u32 = 1;

/// Is never 0. All adds to a counter have one hash, which differs from that of the counter's own row only in its lowest bit.
///
/// Two rows may share a hash. So it may lead to a row or rule one out, but never proves that two rows are equal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct RowHash(pub(super) u32);

impl From<Placement> for RowHash {
    #[inline]
    fn from(Placement { hash, is_add }: Placement) -> RowHash {
        let of_key = RowHash((HASHER.hash_one(hash) as u32).max(IS_ADD + 1) & !IS_ADD);
        if is_add { of_key.adds() } else { of_key }
    }
}

impl RowHash {
    #[inline]
    pub fn of(row: &[u8]) -> RowHash {
        RowHash::from(Placement::of(row))
    }

    /// The hash of the adds to the counter with this hash.
    pub fn adds(self) -> RowHash {
        RowHash(self.0 | IS_ADD)
    }

    /// The hash of the key's own row.
    pub fn key(self) -> RowHash {
        RowHash(self.0 & !IS_ADD)
    }

    pub fn is_add(self) -> bool {
        self.0 & IS_ADD != 0
    }
}
