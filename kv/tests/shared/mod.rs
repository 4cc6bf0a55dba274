//! The cases that run on every store, and the fixtures that several test targets need.
//!
//! Every target compiles this folder, so a plain test here would run several times.
#![allow(dead_code, reason = "each target uses only a part")]

#[cfg(all(feature = "client", feature = "embedded"))]
pub mod bank;
pub mod cleaning;
pub mod conditions;
pub mod counters;
pub mod endings;
pub mod hermitage;
pub mod isolation;
#[cfg(all(feature = "client", feature = "embedded"))]
pub mod leftovers;
pub mod model;
#[cfg(all(feature = "client", feature = "embedded"))]
pub mod observer;
pub mod pages;
pub mod partitions;
pub mod ranges;
#[cfg(all(feature = "client", feature = "embedded"))]
pub mod rebuilds;
pub mod rows;
pub mod skew;
pub mod stress;
pub mod support;
pub mod table_lives;
