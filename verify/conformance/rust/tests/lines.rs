//! The adapter's input and output, without a server. The conformance suite tests the rest.

use std::io::{BufRead, BufReader, Write};
use std::process::{Command, Stdio};

use serde_json::{Value, json};

#[test]
fn failed_steps_get_typed_errors_and_end_of_input_exits() {
    let mut command = Command::new(env!("CARGO_BIN_EXE_seriatim-adapter"));
    let mut adapter = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let (mut input, mut output) =
        (adapter.stdin.take().unwrap(), BufReader::new(adapter.stdout.take().unwrap()).lines());
    let absent = concat!(env!("CARGO_TARGET_TMPDIR"), "/absent");
    for (step, kind, retryable) in [
        (json!({"id": 1, "op": "connect", "client": "c", "addresses": [absent]}), "unavailable", true),
        (json!({"id": 2, "op": "connect", "client": "c", "addresses": [absent], "async": true}), "unavailable", true),
        (json!({"id": 3, "op": "connect", "addresses": [absent], "ca_file": absent}), "invalid-argument", false),
        (json!({"id": 4, "op": "commit", "tx": "never begun"}), "other", false),
    ] {
        writeln!(input, "{step}").unwrap();
        let result: Value = serde_json::from_str(&output.next().unwrap().unwrap()).unwrap();
        assert_eq!(result["id"], step["id"]);
        assert!(result["error"]["kind"] == kind && result["error"]["retryable"] == retryable, "{result}");
    }
    drop(input);
    assert!(adapter.wait().unwrap().success());
}
