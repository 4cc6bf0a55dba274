//! A sparse in-memory file: 4 KiB blocks, each stored without its trailing zeros.
//!
//! Most of a segment is padding or unwritten. A small group therefore costs a few cache lines instead of a freshly
//! zeroed page, and a recycled file reuses its memory.

use std::io;

use crate::field::BLOCK_BYTES;

const LINE_BYTES: usize = 64;

#[derive(Clone)]
pub(crate) struct SparseFile {
    blocks: Vec<Place>,
    /// Block contents in the order of their first write. The capacity is the file's length; untouched pages cost
    /// nothing.
    bytes: Vec<u8>,
    len: usize,
}

/// The location of a block in `bytes`.
#[derive(Clone, Copy, Default)]
struct Place {
    at: usize,
    len: u32,
    capacity: u32,
}

impl SparseFile {
    /// A file of zeros.
    pub(crate) fn of_zeros(len: usize) -> SparseFile {
        SparseFile { blocks: vec![Place::default(); len.div_ceil(BLOCK_BYTES)], bytes: Vec::with_capacity(len), len }
    }

    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// The first bytes, or all if there are fewer.
    pub(crate) fn head(&self, bytes: usize) -> Vec<u8> {
        let mut head = vec![0; bytes.min(self.len)];
        for (part, place) in head.chunks_mut(BLOCK_BYTES).zip(&self.blocks) {
            let there = part.len().min(place.len as usize);
            part[..there].copy_from_slice(&self.bytes[place.at..][..there]);
        }
        head
    }

    /// Writes whole blocks, or up to the end of the file.
    ///
    /// # Errors
    /// If the file is too short.
    pub(crate) fn write(&mut self, offset: usize, bytes: &[u8]) -> io::Result<()> {
        self.write_padded(offset, bytes, bytes.len())
    }

    /// The same, without reading the padding of zeros from `zeros_from` on.
    pub(crate) fn write_padded(&mut self, offset: usize, bytes: &[u8], zeros_from: usize) -> io::Result<()> {
        debug_assert!(bytes.get(zeros_from..).is_none_or(|padding| without_zeros(padding).is_empty()));
        let end = offset + bytes.len();
        assert!(offset.is_multiple_of(BLOCK_BYTES), "a write at {offset}, inside a block");
        assert!(end.is_multiple_of(BLOCK_BYTES) || end >= self.len, "a write up to {end}, inside a block");
        if end > self.len {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        for (index, block) in bytes.chunks(BLOCK_BYTES).enumerate() {
            let used = zeros_from.saturating_sub(index * BLOCK_BYTES).min(BLOCK_BYTES).next_multiple_of(LINE_BYTES);
            self.put(offset / BLOCK_BYTES + index, without_zeros(&block[..used.min(block.len())]));
        }
        Ok(())
    }

    fn put(&mut self, block: usize, new: &[u8]) {
        let len = new.len() as u32;
        if len > self.blocks[block].capacity {
            self.blocks[block] = Place::default();
            if self.bytes.capacity() - self.bytes.len() < new.len() {
                self.close_gaps();
            }
            self.blocks[block] = Place { at: self.bytes.len(), len, capacity: len };
            self.bytes.extend_from_slice(new);
        } else {
            self.blocks[block].len = len;
            self.bytes[self.blocks[block].at..][..new.len()].copy_from_slice(new);
        }
    }

    /// Removes the gaps left by blocks that outgrew their locations. Afterwards all blocks fit into the file's length.
    fn close_gaps(&mut self) {
        let mut bytes = Vec::with_capacity(self.len);
        for place in &mut self.blocks {
            let old = &self.bytes[place.at..][..place.len as usize];
            *place = Place { at: bytes.len(), len: place.len, capacity: place.len };
            bytes.extend_from_slice(old);
        }
        self.bytes = bytes;
    }

    /// Truncates the file or extends it with zeros.
    pub(crate) fn resize(&mut self, len: usize) {
        if let Some(last) = self.blocks.get_mut(len / BLOCK_BYTES) {
            last.len = last.len.min((len % BLOCK_BYTES) as u32);
        }
        self.blocks.resize(len.div_ceil(BLOCK_BYTES), Place::default());
        self.len = len;
    }
}

impl From<&[u8]> for SparseFile {
    fn from(bytes: &[u8]) -> SparseFile {
        let mut file = SparseFile::of_zeros(bytes.len());
        file.write(0, bytes).expect("the file has that length");
        file
    }
}

/// A block without its trailing all-zero cache lines.
fn without_zeros(block: &[u8]) -> &[u8] {
    let (lines, rest) = block.as_chunks::<LINE_BYTES>();
    if rest.iter().any(|byte| *byte != 0) {
        return block;
    }
    let last = lines.iter().rposition(|line| *line != [0; LINE_BYTES]);
    &block[..last.map_or(0, |last| (last + 1) * LINE_BYTES)]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn random_operations_match_a_plain_file() {
        for seed in 1..=50 {
            let mut random = fastrand::Rng::with_seed(seed);
            let mut plain = vec![0; random.usize(..5 * BLOCK_BYTES)];
            let mut file = SparseFile::of_zeros(plain.len());
            for step in 0..40 {
                if random.u8(..4) == 0 {
                    let len = random.usize(..6 * BLOCK_BYTES);
                    plain.resize(len, 0);
                    file.resize(len);
                } else if let Some(last) = (plain.len() / BLOCK_BYTES).checked_sub(1) {
                    let from = random.usize(..=last);
                    let place = from * BLOCK_BYTES..random.usize(from + 1..=last + 1) * BLOCK_BYTES;
                    let mut new = vec![0; place.len()];
                    let some = random.usize(..new.len());
                    new[..some].fill_with(|| random.u8(..));
                    plain[place.clone()].copy_from_slice(&new);
                    file.write(place.start, &new).unwrap();
                }
                let part = random.usize(..6 * BLOCK_BYTES);
                assert_eq!(file.head(part), plain[..part.min(plain.len())], "seed {seed} step {step}");
                assert_eq!(SparseFile::from(&plain[..]).head(usize::MAX), plain, "seed {seed} step {step}");
            }
            let end = file.len().next_multiple_of(BLOCK_BYTES);
            assert!(file.write(end, &[1; BLOCK_BYTES]).is_err(), "seed {seed}: beyond the end");
        }
    }

    #[test]
    fn padding_takes_no_memory() {
        let mut file = SparseFile::of_zeros(16 * BLOCK_BYTES);
        let mut group = vec![0; 2 * BLOCK_BYTES];
        group[..300].fill(7);
        file.write(BLOCK_BYTES, &group).unwrap();
        assert_eq!(file.bytes.len(), 320);
        file.write(BLOCK_BYTES, &group).unwrap();
        assert_eq!(file.bytes.len(), 320, "an overwrite reuses memory");
    }
}
