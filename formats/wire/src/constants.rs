//! The protocol version, its magic number and its size limits.

/// The protocol's version; there has been no other.
pub const VERSION: u16 = 1;

/// First bytes of a hello's body: `SRTM`.
pub const MAGIC: u32 = u32::from_le_bytes(*b"SRTM");

/// Bytes of a frame's header.
pub const HEADER_BYTES: usize = 16;

/// The maximum number of bytes that a frame may hold after its header: 16 MiB.
pub const BODY_BYTES_MAX: u32 = 16 << 20;

/// Maximum size of a hello's body, and so of any body before authentication: 16 KiB.
pub const HELLO_BYTES_MAX: u32 = 16 << 10;

/// Maximum number of transactions in one begin until the client has received the server's limit.
pub const BLOCK_MAX_DEFAULT: u32 = 1024;
