//! Direct databases on Redis and PostgreSQL.

mod conformance;
#[path = "../shared/mod.rs"]
mod shared;
#[path = "../external/support/mod.rs"]
mod support;

/// Runs the cases of `on_every_store!` on direct databases.
#[macro_export]
macro_rules! tests_of_cases {
    (direct: [$($direct:ident)*], bare: [$($bare:ident)*], logged: [$($logged:ident)*]) => {
        $crate::on_servers!(is_logged: false, $($direct)*);
    };
}
