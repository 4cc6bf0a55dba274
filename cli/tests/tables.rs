//! `seriatim tables` on embedded databases. `external/tables.rs` has the tests with Redis and PostgreSQL.

mod appends;
mod damage;
mod jobs;
mod kept_backups;
mod moments;
mod monitoring;
mod pauses;
mod put_backs;
mod restored_feeds;
mod rust_client;
mod server;
mod store_lists;
mod temporary;
mod tuples;
