//! Logged databases on servers under faults.

use crate::support::faults::{full_redis, pgbouncer_transaction_mode, postgres_restart, redis_failover};

// A logged store needs other rights than a direct one, which the tests of partitions check.
crate::also_logged!(full_redis, redis_failover, pgbouncer_transaction_mode, postgres_restart);
