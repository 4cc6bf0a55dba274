//! Adapts `fastrand` to the trait that `rand_distr` needs.

use std::convert::Infallible;

use rand::TryRng;

/// A seeded generator that takes about a nanosecond per number.
#[derive(Clone, Debug)]
pub(crate) struct Rng(pub fastrand::Rng);

impl TryRng for Rng {
    type Error = Infallible;

    fn try_next_u32(&mut self) -> Result<u32, Infallible> {
        Ok(self.0.u32(..))
    }

    fn try_next_u64(&mut self) -> Result<u64, Infallible> {
        Ok(self.0.u64(..))
    }

    fn try_fill_bytes(&mut self, into: &mut [u8]) -> Result<(), Infallible> {
        self.0.fill(into);
        Ok(())
    }
}

/// A seed for one of many generators that share a run's seed.
pub fn seed_of(seed: u64, index: u64) -> u64 {
    // Weyl's sequence: as many different seeds as there are indices.
    seed.wrapping_add(index.wrapping_mul(0x9e37_79b9_7f4a_7c15))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seeds_of_many_generators_differ() {
        assert_ne!(seed_of(7, 0), seed_of(7, 1));
    }
}
