//! The default tests of the log use io_uring only where the machine allows it. This test fails on any other machine.

use crate::common::Served;

#[test]
fn server_writes_its_log_through_io_uring() {
    let (_, status) = Served::start(&[]).json(&["status"]);
    assert!(status["storage"].as_str().unwrap().starts_with("io_uring"), "{}", status["storage"]);
}
