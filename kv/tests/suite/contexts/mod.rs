//! Transaction contexts from end to end: two participants with stores of their own, over the sequencers that ship.

mod bank;
mod batches;
mod commits;
mod doubts;
mod ends;
mod harness;
mod remote;
mod table;
mod weaknesses;
