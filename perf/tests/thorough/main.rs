//! The tests that need etcd, or a disk with a write-back cache.

mod baselines;
#[path = "../common/mod.rs"]
mod common;

#[test]
fn etcd_is_compared() {
    common::assert_compared("etcd", 1);
}
