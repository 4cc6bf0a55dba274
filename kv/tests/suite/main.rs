//! The tests that need no other program. Their stores are memory and fjall.

mod background;
#[cfg(all(feature = "client", feature = "embedded"))]
mod collections;
#[cfg(all(feature = "client", feature = "embedded"))]
mod contexts;
#[cfg(all(feature = "client", feature = "embedded"))]
mod copies;
#[cfg(all(feature = "client", feature = "embedded"))]
mod counter_costs;
#[cfg(all(feature = "client", feature = "embedded"))]
mod counter_folds;
mod counter_model;
mod counters;
#[cfg(all(feature = "client", feature = "embedded"))]
mod creation;
#[cfg(all(feature = "fjall", feature = "embedded"))]
mod damage;
#[cfg(all(feature = "fjall", feature = "embedded"))]
mod damaged_rows;
#[cfg(all(feature = "client", feature = "embedded"))]
mod dependencies;
#[cfg(all(feature = "fjall", feature = "embedded"))]
mod directories;
#[cfg(feature = "fjall")]
mod directory;
#[cfg(all(feature = "client", feature = "embedded"))]
mod drops;
mod endings;
#[cfg(all(feature = "client", feature = "embedded"))]
mod expiry;
#[cfg(all(feature = "client", feature = "embedded"))]
mod failures;
#[cfg(all(feature = "client", feature = "embedded"))]
mod feed;
#[cfg(all(feature = "client", feature = "embedded"))]
mod forks;
#[cfg(all(feature = "client", feature = "embedded"))]
mod former_counters;
#[cfg(all(feature = "client", feature = "embedded"))]
mod full;
#[cfg(all(feature = "client", feature = "embedded"))]
mod history;
#[cfg(all(feature = "client", feature = "embedded"))]
mod identity;
#[cfg(all(feature = "client", feature = "embedded"))]
mod idle;
#[cfg(all(feature = "fjall", feature = "embedded"))]
mod journals;
#[cfg(all(feature = "client", feature = "embedded"))]
mod leftovers;
#[cfg(all(feature = "client", feature = "embedded"))]
mod listing;
#[cfg(all(feature = "client", feature = "embedded"))]
mod messages;
#[cfg(all(feature = "client", feature = "embedded"))]
mod moments;
#[cfg(all(feature = "client", feature = "embedded"))]
mod moves;
#[cfg(all(feature = "client", feature = "embedded"))]
mod nesting;
#[cfg(all(feature = "client", feature = "embedded"))]
mod overwrites;
mod pages;
#[cfg(all(feature = "client", feature = "embedded"))]
mod phantoms;
#[cfg(all(feature = "client", feature = "embedded"))]
mod programs;
#[cfg(all(feature = "client", feature = "embedded"))]
mod prompt_folds;
#[cfg(all(feature = "client", feature = "embedded"))]
mod queues;
mod ranges;
#[cfg(all(feature = "client", feature = "embedded"))]
mod rebuilds;
#[cfg(all(feature = "client", feature = "embedded"))]
mod recognition;
#[cfg(all(feature = "client", feature = "embedded"))]
mod replicas;
#[cfg(all(feature = "client", feature = "embedded"))]
mod restores;
#[cfg(all(feature = "client", feature = "embedded"))]
mod scans;
#[cfg(all(feature = "client", feature = "embedded"))]
mod sequencers;
#[path = "../shared/mod.rs"]
mod shared;
#[cfg_attr(not(all(feature = "client", feature = "embedded")), allow(unused))]
mod skew;
mod stress;
mod table_lives;
#[cfg(all(feature = "client", feature = "embedded"))]
mod validation;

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
