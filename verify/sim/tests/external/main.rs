//! The short tests of the simulator, which every change has to pass.

#[path = "../common/mod.rs"]
mod common;
mod interface;
mod regressions;
