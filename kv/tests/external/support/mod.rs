//! The shared test support, and real servers.
#![allow(dead_code, reason = "the targets `external` and `thorough` each use only a part")]

pub mod calls;
pub mod faults;
pub mod postgres;
pub mod redis;

pub use crate::shared::support::*;

/// Makes the tests `postgres::case` and `redis::case` of each case.
#[macro_export]
macro_rules! on_servers {
    (is_logged: $is_logged:literal, $($case:ident)*) => {
        mod postgres {
            $(#[test] fn $case() {
                $crate::support::IS_LOGGED.set($is_logged);
                super::$case($crate::support::postgres::store());
            })*
        }
        mod redis {
            $(#[test] fn $case() {
                $crate::support::IS_LOGGED.set($is_logged);
                let server = $crate::support::redis::RedisServer::start();
                super::$case(server.store());
            })*
        }
    };
}
