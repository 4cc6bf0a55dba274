//! The format of the small files that a store keeps beside its tables.
//!
//! ```text
//! file = (length u32 · bytes) … · xxh3 of all that, u64        little-endian
//! ```

use xxhash_rust::xxh3::xxh3_64;

#[derive(Default)]
pub(super) struct Fields(Vec<u8>);

impl Fields {
    pub fn push(&mut self, field: &[u8]) {
        self.0.extend((field.len() as u32).to_le_bytes());
        self.0.extend(field);
    }

    pub fn push_number(&mut self, number: u64) {
        self.push(&number.to_le_bytes());
    }

    pub fn into_file(mut self) -> Vec<u8> {
        self.0.extend(xxh3_64(&self.0).to_le_bytes());
        self.0
    }

    /// The fields of a file. `None` if the file fails its checksum.
    pub fn parse(file: &[u8]) -> Option<Vec<&[u8]>> {
        let (mut rest, checksum) = file.split_last_chunk()?;
        if xxh3_64(rest) != u64::from_le_bytes(*checksum) {
            return None;
        }
        let mut fields = Vec::new();
        while let Some((length, after)) = rest.split_first_chunk() {
            rest = after;
            fields.push(rest.split_off(..u32::from_le_bytes(*length) as usize)?);
        }
        Some(fields)
    }
}

/// Decodes a little-endian number of up to 8 bytes.
pub(super) fn number(bytes: &[u8]) -> u64 {
    let mut word = [0; 8];
    word[..bytes.len()].copy_from_slice(bytes);
    u64::from_le_bytes(word)
}
