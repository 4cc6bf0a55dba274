//! The tests that need Redis, PostgreSQL, PgBouncer or OpenSSL. `SERIATIM_REDIS_SERVER` has to name a server with `WAITAOF`.

mod conformance;
mod conversion;
mod drops;
mod full;
mod identity;
mod moves;
mod programs;
mod servers;
#[path = "../shared/mod.rs"]
mod shared;
mod support;
mod upgrades;

/// Runs the cases of `on_every_store!`, and leaves direct databases to the target `thorough`.
#[macro_export]
macro_rules! tests_of_cases {
    (direct: [$($direct:ident)*], bare: [$($bare:ident)*], logged: [$($logged:ident)*]) => {
        $crate::on_servers!(is_logged: false, $($bare)*);
        mod logged {
            $(use super::$logged;)*
            $crate::on_servers!(is_logged: true, $($logged)*);
        }
    };
}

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
