//! Encoding of keys and values that consist of integers.

/// Encodes a key that sorts in numeric order.
pub fn key<const N: usize>(numbers: [u32; N]) -> Vec<u8> {
    numbers.iter().flat_map(|number| number.to_be_bytes()).collect()
}

pub fn value<const N: usize>(numbers: [i64; N]) -> Vec<u8> {
    numbers.iter().flat_map(|number| number.to_le_bytes()).collect()
}

/// Decodes a value; missing numbers are 0.
pub fn read<const N: usize>(value: &[u8]) -> [i64; N] {
    let mut numbers = value.as_chunks::<8>().0.iter().map(|number| i64::from_le_bytes(*number));
    std::array::from_fn(|_| numbers.next().unwrap_or_default())
}
