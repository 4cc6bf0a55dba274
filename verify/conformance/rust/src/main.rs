//! Lets the conformance suite drive the Rust client through its public API. `verify/conformance/ADAPTER.md` is the contract.
#![deny(unsafe_code)]

mod adapter;
mod driver;
mod failure;
#[allow(unsafe_code, reason = "a real fork")]
mod fork;
mod kv;
mod participants;
mod step;
mod table_operations;
mod tables;
mod tasks;
mod transaction;
mod tuples;

use std::collections::HashMap;
use std::sync::Arc;

use serde_json::{Value, json};
use tokio::sync::oneshot;

use crate::adapter::Adapter;
use crate::failure::Failed;
use crate::step::Step;

fn main() -> std::io::Result<()> {
    let adapter = Arc::new(Adapter::new()?);
    // Kept by this thread, so that a `stop` cannot overtake its step.
    let mut stops = HashMap::new();
    for line in std::io::stdin().lines() {
        let message: Value = serde_json::from_str(&line?)?;
        if let Some(call) = message["answer"].as_u64() {
            adapter.driver.answered(call, message);
            continue;
        }
        let step: Step = serde_json::from_value(message)?;
        if step.op == "stop" {
            let was_stoppable = stops.remove(&step.step).is_some();
            let result = was_stoppable.then(|| json!({})).ok_or_else(|| Failed::other("no such stoppable step"));
            driver::report(step.number(), result);
            continue;
        }
        let stop = step.stoppable.then(|| {
            let (sender, receiver) = oneshot::channel();
            stops.insert(step.number(), sender);
            receiver
        });
        let adapter = Arc::clone(&adapter);
        let number = step.number();
        let performer = std::thread::spawn(move || adapter.perform(&step, stop));
        // A context invalidates instead of aborting while another thread that took its pointer is alive. So a step's thread
        // must have ended before the driver learns the result, and sends the next step.
        std::thread::spawn(move || driver::report(number, performer.join().expect("the step does not panic")));
    }
    // Steps that still wait end with the process.
    Ok(())
}
