//! Direct databases on servers under faults.

use crate::support::faults;

#[test]
fn full_redis() {
    faults::full_redis();
}

#[test]
fn pgbouncer_transaction_mode() {
    faults::pgbouncer_transaction_mode();
}

#[test]
fn postgres_restart() {
    faults::postgres_restart();
}

#[test]
fn redis_failover() {
    faults::redis_failover();
}

#[test]
fn redis_as_documented() {
    faults::redis_as_documented();
}
