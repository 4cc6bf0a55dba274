//! What only logged databases do, through `Db`. The cases that both kinds share run as `logged::` and `also_logged::`.

mod collections;
mod copies;
mod counters;
mod dependencies;
mod drops;
mod expiry;
mod failures;
mod feed;
mod forks;
mod former_counters;
mod full;
mod history;
mod idle;
mod leftovers;
mod listing;
mod moments;
mod moves;
mod overwrites;
mod phantoms;
mod programs;
mod rebuilds;
pub mod recognition;
mod replicas;
mod restores;
mod scans;
mod validation;
