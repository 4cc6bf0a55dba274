//! The system's random numbers.

/// Cryptographically secure random bytes.
pub fn random<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    // Blocks only before the machine has gathered any randomness, and is not interrupted for so few bytes.
    rustix::rand::getrandom(&mut bytes, rustix::rand::GetRandomFlags::empty()).expect("random bytes of the system");
    bytes
}
