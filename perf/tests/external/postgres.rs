//! The comparison with PostgreSQL.

#[test]
fn postgres_is_compared() {
    crate::common::assert_compared("postgres", 1);
}
