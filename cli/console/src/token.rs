//! New tokens.

use rustix::rand::{GetRandomFlags, getrandom};

/// 256 random bits, in hexadecimal.
pub fn random_token() -> std::io::Result<String> {
    let mut bytes = [0; 32];
    // `getrandom` never returns a short count for 32 bytes.
    let count = getrandom(&mut bytes, GetRandomFlags::empty())?;
    assert_eq!(count, bytes.len(), "the system gave {count} random bytes");
    Ok(bytes.iter().map(|byte| format!("{byte:02x}")).collect())
}
