//! The tests that need no other program. Their stores are memory and fjall.

mod background;
#[cfg(all(feature = "client", feature = "embedded"))]
mod contexts;
#[cfg(all(feature = "client", feature = "embedded"))]
mod counter_costs;
mod counter_model;
mod counters;
#[cfg(all(feature = "client", feature = "embedded"))]
mod creation;
#[cfg(all(feature = "fjall", feature = "embedded"))]
mod damage;
#[cfg(all(feature = "fjall", feature = "embedded"))]
mod damaged_rows;
#[cfg(all(feature = "fjall", feature = "embedded"))]
mod directories;
#[cfg(feature = "fjall")]
mod directory;
mod endings;
#[cfg(all(feature = "client", feature = "embedded"))]
mod identity;
#[cfg(all(feature = "fjall", feature = "embedded"))]
mod journals;
#[cfg(all(feature = "client", feature = "embedded"))]
mod logged_db;
#[cfg(all(feature = "client", feature = "embedded"))]
mod messages;
#[cfg(all(feature = "client", feature = "embedded"))]
mod nesting;
mod pages;
#[cfg(all(feature = "client", feature = "embedded"))]
mod queues;
mod ranges;
#[cfg(all(feature = "client", feature = "embedded"))]
mod sequencers;
#[path = "../shared/mod.rs"]
mod shared;
#[cfg_attr(not(all(feature = "client", feature = "embedded")), allow(unused))]
mod skew;
mod stress;
mod table_lives;

use shared::support;

/// Makes the tests `memory::case` and `fjall::case` of each case.
#[macro_export]
macro_rules! tests_of_cases {
    ($($case:ident)*) => {
        mod memory {
            $(#[test] fn $case() {
                super::$case(seriatim_kv::MemoryStore::new());
            })*
        }
        #[cfg(feature = "fjall")]
        mod fjall {
            $(#[test] fn $case() {
                let directory = tempfile::tempdir().unwrap();
                super::$case(seriatim_kv::FjallStore::open(&directory, seriatim_kv::Durability::Process).unwrap());
            })*
        }
    };
}
