//! Field encoding: little-endian integers and length-prefixed byte strings.

/// Appends fields to a buffer.
#[derive(Default)]
pub(super) struct Encoder(pub Vec<u8>);

impl Encoder {
    pub fn u8(&mut self, number: u8) {
        self.0.push(number);
    }

    pub fn u64(&mut self, number: u64) {
        self.0.extend_from_slice(&number.to_le_bytes());
    }

    pub fn u128(&mut self, number: u128) {
        self.0.extend_from_slice(&number.to_le_bytes());
    }

    pub fn bytes(&mut self, bytes: &[u8]) {
        self.nested(|out| out.0.extend_from_slice(bytes));
    }

    /// A byte string that `write` appends in place.
    pub fn nested(&mut self, write: impl FnOnce(&mut Encoder)) {
        self.0.extend_from_slice(&[0; 4]);
        let start = self.0.len();
        write(self);
        let length = u32::try_from(self.0.len() - start).expect("a field within its limit");
        self.0[start - 4..start].copy_from_slice(&length.to_le_bytes());
    }
}

/// Reads fields. Each method returns `None` if the input is truncated.
pub(super) struct Decoder<'a>(pub &'a [u8]);

impl<'a> Decoder<'a> {
    fn take<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (field, rest) = self.0.split_first_chunk::<N>()?;
        self.0 = rest;
        Some(*field)
    }

    pub fn u8(&mut self) -> Option<u8> {
        self.take::<1>().map(|[number]| number)
    }

    pub fn u64(&mut self) -> Option<u64> {
        self.take().map(u64::from_le_bytes)
    }

    pub fn u128(&mut self) -> Option<u128> {
        self.take().map(u128::from_le_bytes)
    }

    pub fn bytes(&mut self) -> Option<&'a [u8]> {
        let length = self.take().map(u32::from_le_bytes)? as usize;
        let (field, rest) = self.0.split_at_checked(length)?;
        self.0 = rest;
        Some(field)
    }

    pub fn text(&mut self) -> Option<String> {
        self.bytes().and_then(|bytes| std::str::from_utf8(bytes).ok()).map(str::to_owned)
    }

    /// Returns `read` if the input is fully consumed.
    pub fn all<T>(&self, read: T) -> Option<T> {
        self.0.is_empty().then_some(read)
    }
}
