//! The keys of a logged store, and their hash slots.
//!
//! A prefix has no braces, and a brace follows it in every key, so stores with different prefixes share no key. Only the default prefix
//! outside a cluster has its manifest in `rows`, which fences direct clients off. They reach no other layout.

use redis::Cmd;

use super::ROWS;
use crate::store::partitions::Partition;

const PREFIX_DEFAULT: &str = "seriatim:";
/// The keys of a partition.
const NAMES: [&str; 3] = ["newest", "older", "index"];
pub(super) const SLOTS: usize = 16384;
/// The slots are divided into this many equal ranges, each with a tag.
const RANGES: usize = 1024;

/// For each range of slots, the lowest number whose digits hash into it, and that slot. Stored keys depend on it.
static TAGS: [(u16, u16); RANGES] = {
    let (mut tags, mut missing, mut number) = ([(0, 0); RANGES], RANGES, 10_000u16);
    while missing > 0 {
        let (mut digits, mut at, mut rest) = ([0; 5], 5, number);
        while at > 0 {
            at -= 1;
            (digits[at], rest) = (b'0' + (rest % 10) as u8, rest / 10);
        }
        let slot = slot_of(&digits);
        let tag = &mut tags[slot as usize / (SLOTS / RANGES)];
        if tag.0 == 0 {
            (*tag, missing) = ((number, slot), missing - 1);
        }
        number += 1;
    }
    tags
};

/// The CRC-16 of Redis Cluster. The `redis` crate's cannot run at compile time.
const fn slot_of(mut tag: &[u8]) -> u16 {
    let mut crc = 0u16;
    while let [byte, rest @ ..] = tag {
        let high = (crc >> 8) ^ *byte as u16;
        let high = high ^ (high >> 4);
        (crc, tag) = ((crc << 8) ^ (high << 12) ^ (high << 5) ^ high, rest);
    }
    crc % SLOTS as u16
}

/// Steps near the golden ratio spread any first partitions, and every n-th of them, evenly over the slots. With these two numbers the
/// default of 16 divides as evenly as it can among 2, 3, 4, 6 or 8 primaries.
fn tag_of(partition: Partition) -> (u16, u16) {
    TAGS[usize::from(partition.wrapping_mul(40_183).wrapping_add(63_488)) / (65_536 / RANGES)]
}

#[derive(Clone)]
pub(super) struct Keys {
    prefix: String,
    pub is_cluster: bool,
}

impl Keys {
    pub fn new(prefix: Option<&str>, is_cluster: bool) -> Keys {
        Keys { prefix: prefix.unwrap_or(PREFIX_DEFAULT).into(), is_cluster }
    }

    /// Whether the store has the key `rows`, and so may hold a direct database.
    pub fn has_rows(&self) -> bool {
        !self.is_cluster && self.prefix == PREFIX_DEFAULT
    }

    /// The prefix, unless it is the default.
    pub fn own_prefix(&self) -> &str {
        if self.prefix == PREFIX_DEFAULT { "" } else { &self.prefix }
    }

    /// The prefix of the logged store that would have this key, in the same deployment.
    pub fn prefix_of<'k>(&self, key: &'k [u8]) -> Option<&'k str> {
        if key == ROWS {
            return (!self.is_cluster).then_some(PREFIX_DEFAULT);
        }
        let (prefix, rest) = str::from_utf8(key).ok()?.split_once('{')?;
        let is_of_partition = rest.split_once("}:").is_some_and(|(tag, name)| {
            tag.parse::<u16>().is_ok() && NAMES.contains(&name.rsplit(':').next().unwrap_or(name))
        });
        (is_of_partition || rest == "manifest}").then_some(prefix)
    }

    /// Two keys in different slots.
    pub fn apart(&self) -> [String; 2] {
        ["a", "b"].map(|tag| format!("{}{{{tag}}}", self.prefix))
    }

    /// The hash with the manifest.
    pub fn manifest(&self) -> Vec<u8> {
        if self.has_rows() { ROWS.into() } else { format!("{}{{manifest}}", self.prefix).into() }
    }

    pub fn manifest_slot(&self) -> u16 {
        slot_of(b"manifest")
    }

    pub fn slot(&self, partition: Partition) -> u16 {
        tag_of(partition).1
    }

    /// Adds the three keys of a partition to a command.
    pub fn add_all<'c>(&self, command: &'c mut Cmd, partition: Partition) -> &'c mut Cmd {
        NAMES.into_iter().fold(command, |command, name| self.add(command, partition, name))
    }

    /// Adds one of them.
    pub fn add<'c>(&self, command: &'c mut Cmd, partition: Partition, name: &str) -> &'c mut Cmd {
        let prefix = &self.prefix;
        match self.is_cluster.then(|| tag_of(partition).0) {
            Some(tag) => {
                redis::RedisWrite::write_arg_fmt(command, format_args!("{prefix}{{{tag}}}:{partition}:{name}"))
            }
            None => redis::RedisWrite::write_arg_fmt(command, format_args!("{prefix}{{{partition}}}:{name}")),
        }
        command
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partitions_spread_evenly_over_equal_ranges_of_slots() {
        assert_eq!(slot_of(b"123456789"), 0x31c3);
        for (count, stores) in [(16, 1), (16, 2), (64, 1), (64, 3), (1024, 1)] {
            for primaries in 2..=8 {
                let mut shares = vec![0; primaries];
                for partition in (0..count).step_by(stores) {
                    shares[usize::from(tag_of(partition).1) * primaries / SLOTS] += 1;
                }
                let (least, most) = (shares.iter().min().unwrap(), shares.iter().max().unwrap());
                assert!(most - least <= 2 + count / 256, "{count} in {stores} stores: {shares:?}");
            }
        }
    }
}
