//! The integration tests in one binary, so that their helpers are compiled and linked once.

mod callers;
mod chained;
mod cluster;
mod context;
mod deadlines;
mod double;
mod drops;
mod ends;
mod executor;
mod feeds;
mod finding;
mod lost;
mod manager;
mod messages;
mod outcomes;
mod overload;
mod runs;
mod runtimes;
mod session;
mod support;
mod tables;
mod tasks;
mod views;
