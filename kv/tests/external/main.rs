//! The tests that need Redis, PostgreSQL, PgBouncer or OpenSSL. `SERIATIM_REDIS_SERVER` has to name a server with `WAITAOF`.

mod conformance;
mod drops;
mod full;
mod identity;
mod moves;
mod old_formats;
mod programs;
mod servers;
#[path = "../shared/mod.rs"]
mod shared;
mod support;

/// Makes tests, named `any_redis::case`, of cases that expect other answers from a Redis without `WAITAOF`. CI runs them a second
/// time on such a Redis.
#[macro_export]
macro_rules! on_any_redis {
    ($($case:ident),* $(,)?) => {
        mod any_redis {
            $(#[test] fn $case() { super::$case(); })*
        }
    };
}

/// Makes the tests `postgres::case` and `redis::case` of each case.
#[macro_export]
macro_rules! tests_of_cases {
    ($($case:ident)*) => {
        mod postgres {
            $(#[test] fn $case() {
                super::$case($crate::support::postgres::store());
            })*
        }
        mod redis {
            $(#[test] fn $case() {
                let server = $crate::support::redis::RedisServer::start();
                super::$case(server.store());
            })*
        }
    };
}
