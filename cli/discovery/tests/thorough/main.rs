//! Tests against a real ZooKeeper.

mod announcing;
mod outages;
mod rivals;
mod support;
mod zookeeper;
