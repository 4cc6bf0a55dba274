//! Tests against a real ZooKeeper. They are skipped where it is not installed.

mod announcing;
mod outages;
mod rivals;
mod settings;
mod support;
mod zookeeper;
