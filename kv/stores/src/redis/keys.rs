//! The keys of a store, and their hash slots.
//!
//! Several stores can share a server if they have different key prefixes. A prefix has no braces, and a brace follows
//! the prefix in every key, so two such stores never share a key. One case is special: with the default prefix and
//! outside a cluster, the manifest is stored under the key [`ROWS`].

use redis::Cmd;

use crate::partitions::Partition;

const PREFIX_DEFAULT: &str = "seriatim:";
/// The key of the manifest with the default prefix, outside a cluster.
pub(super) const ROWS: &[u8] = b"rows";
/// The kinds of keys that hold a partition's rows.
const KINDS: [&str; 3] = ["newest", "older", "index"];
/// The last parts of the names of the keys that every partition has. Further chunks have other numbers behind the dot.
const NAMES: [&str; 4] = [HEAD, "older.0", "index.0", "newest.0"];
/// The last part of the name of the key with a partition's header.
pub(super) const HEAD: &str = "head";
/// The number of hash slots in a Redis Cluster.
pub(super) const SLOTS: usize = 16384;
/// The hash slots of a cluster are divided into this many equal ranges, and [`TAGS`] has one hash tag for each range.
const RANGES: usize = 1024;

/// A hash tag: the number between the braces of a key, from which a Redis Cluster computes the key's hash slot.
#[derive(Clone, Copy)]
struct Tag {
    number: u16,
    /// The hash slot of all keys with this tag.
    slot: u16,
}

/// For each range of hash slots, the lowest five-digit number that hashes into the range. With these tags a partition
/// can be placed in a chosen part of the cluster. The names of stored keys depend on this table, so it must not change.
static TAGS: [Tag; RANGES] = {
    let mut tags = [Tag { number: 0, slot: 0 }; RANGES];
    let mut missing = RANGES;
    let mut number = 10_000u16;
    while missing > 0 {
        let mut digits = [0; 5];
        let mut at = digits.len();
        let mut rest = number;
        while at > 0 {
            at -= 1;
            digits[at] = b'0' + (rest % 10) as u8;
            rest /= 10;
        }
        let slot = slot_of(&digits);
        let tag = &mut tags[slot as usize / (SLOTS / RANGES)];
        if tag.number == 0 {
            *tag = Tag { number, slot };
            missing -= 1;
        }
        number += 1;
    }
    tags
};

/// Computes the hash slot of a hash tag, with the CRC-16 of Redis Cluster. The `redis` crate has such a function too,
/// but it cannot run at compile time.
const fn slot_of(mut tag: &[u8]) -> u16 {
    let mut crc = 0u16;
    while let [byte, rest @ ..] = tag {
        let high = (crc >> 8) ^ *byte as u16;
        let high = high ^ (high >> 4);
        crc = (crc << 8) ^ (high << 12) ^ (high << 5) ^ high;
        tag = rest;
    }
    crc % SLOTS as u16
}

/// Chooses the hash tag of a partition in a cluster. The multiplier is near 65 536 divided by the golden ratio. That
/// spreads the partitions evenly over the hash slots, however many there are, and also if a store holds only every n-th
/// partition. With these two constants, the default of 16 partitions divides as evenly as possible among 2, 3, 4, 6 or
/// 8 primaries.
fn tag_of(partition: Partition) -> Tag {
    TAGS[usize::from(partition.wrapping_mul(40_183).wrapping_add(63_488)) / (65_536 / RANGES)]
}

/// Builds the names of the keys of one store.
#[derive(Clone)]
pub(super) struct Keys {
    prefix: String,
    pub is_cluster: bool,
}

impl Keys {
    pub fn new(prefix: Option<&str>, is_cluster: bool) -> Keys {
        Keys { prefix: prefix.unwrap_or(PREFIX_DEFAULT).into(), is_cluster }
    }

    /// Whether the store keeps its manifest under the key [`ROWS`].
    pub fn has_rows(&self) -> bool {
        !self.is_cluster && self.prefix == PREFIX_DEFAULT
    }

    /// Returns the key prefix that the address has set, or an empty text if the store uses the default prefix.
    pub fn own_prefix(&self) -> &str {
        if self.prefix == PREFIX_DEFAULT { "" } else { &self.prefix }
    }

    /// If `key` is named like a key of a store on the same server or cluster, returns the key prefix of that
    /// store. It does not check whether that store exists.
    pub fn prefix_of<'k>(&self, key: &'k [u8]) -> Option<&'k str> {
        if key == ROWS {
            return (!self.is_cluster).then_some(PREFIX_DEFAULT);
        }
        let (prefix, rest) = str::from_utf8(key).ok()?.split_once('{')?;
        let is_of_partition = rest.split_once("}:").is_some_and(|(tag, name)| {
            let name = name.rsplit(':').next().unwrap_or(name);
            let is_known = match name.split_once('.') {
                Some((kind, chunk)) => KINDS.contains(&kind) && chunk.parse::<u32>().is_ok(),
                None => name == HEAD || KINDS.contains(&name),
            };
            tag.parse::<u16>().is_ok() && is_known
        });
        (is_of_partition || rest == "manifest}").then_some(prefix)
    }

    /// Returns two key names with this store's prefix that hash to different slots. A cluster rejects a command that
    /// names both, which reveals that the server is part of a cluster.
    pub fn apart(&self) -> [String; 2] {
        ["a", "b"].map(|tag| format!("{}{{{tag}}}", self.prefix))
    }

    /// The key of the Redis hash that holds the manifest, which is the stored description of the database.
    pub fn manifest(&self) -> Vec<u8> {
        if self.has_rows() { ROWS.into() } else { format!("{}{{manifest}}", self.prefix).into() }
    }

    pub fn manifest_slot(&self) -> u16 {
        slot_of(b"manifest")
    }

    pub fn slot(&self, partition: Partition) -> u16 {
        tag_of(partition).slot
    }

    /// The number of keys that [`Keys::add_all`] adds.
    pub const COUNT: usize = NAMES.len();

    /// Adds the keys of an empty partition to a command. The first of them holds the header.
    pub fn add_all<'c>(&self, command: &'c mut Cmd, partition: Partition) -> &'c mut Cmd {
        NAMES.iter().fold(command, |command, name| self.add(command, partition, name))
    }

    /// The text with which the names of all keys of a partition begin.
    pub fn start_of(&self, partition: Partition) -> String {
        let prefix = &self.prefix;
        match self.is_cluster.then(|| tag_of(partition).number) {
            Some(tag) => format!("{prefix}{{{tag}}}:{partition}:"),
            None => format!("{prefix}{{{partition}}}:"),
        }
    }

    /// Adds one key of a partition to a command. `name` is the last part of the key.
    pub fn add<'c>(&self, command: &'c mut Cmd, partition: Partition, name: &str) -> &'c mut Cmd {
        let prefix = &self.prefix;
        match self.is_cluster.then(|| tag_of(partition).number) {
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
    fn keys_of_partitions_are_recognised() {
        let prefix_of = |key: &'static str| Keys::new(None, false).prefix_of(key.as_bytes());
        for key in ["a{3}:newest", "a{3}:head", "a{3}:older.0", "a{10007}:3:index.4294967295"] {
            assert_eq!(prefix_of(key), Some("a"), "{key}");
        }
        for key in ["a{3}:head.1", "a{3}:index.html", "a{x}:head"] {
            assert_eq!(prefix_of(key), None, "{key}");
        }
    }

    #[test]
    fn partitions_spread_evenly_over_equal_ranges_of_slots() {
        assert_eq!(slot_of(b"123456789"), 0x31c3);
        for (count, stores) in [(16, 1), (16, 2), (64, 1), (64, 3), (1024, 1)] {
            for primaries in 2..=8 {
                let mut shares = vec![0; primaries];
                for partition in (0..count).step_by(stores) {
                    shares[usize::from(tag_of(partition).slot) * primaries / SLOTS] += 1;
                }
                let least = shares.iter().min().unwrap();
                let most = shares.iter().max().unwrap();
                assert!(most - least <= 2 + count / 256, "{count} in {stores} stores: {shares:?}");
            }
        }
    }
}
