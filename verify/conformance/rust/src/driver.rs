//! Output to the driver: the results of steps, and calls that wait for its answer.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, mpsc};

use serde_json::{Value, json};
use seriatim_client::BoxError;

use crate::failure::{Failed, Refusal};
use crate::step::Step;

pub fn report(id: u64, result: Result<Value, Failed>) {
    match result {
        Ok(fields) => println!("{}", json!({"id": id, "ok": fields})),
        Err(Failed(fields)) => println!("{}", json!({"id": id, "error": fields})),
    }
}

/// The calls that wait for an answer.
#[derive(Default)]
pub struct Driver {
    next: AtomicU64,
    waiting: Mutex<HashMap<u64, mpsc::Sender<Value>>>,
}

impl Driver {
    /// Blocks until the driver answers.
    pub fn call(&self, fields: Value) -> Result<(), BoxError> {
        Ok(self.ask(fields).map(drop)?)
    }

    /// Does the driver's operations for a step, until it has no more.
    pub fn operate(&self, step: &Step, act: impl FnMut(&Step) -> Result<Value, Failed>) -> Result<(), Failed> {
        self.operate_with(step.number(), json!({}), act)
    }

    /// As [`Driver::operate`], for the step with this number, and with further `fields` in the first call.
    pub fn operate_with(
        &self,
        step: u64,
        mut fields: Value,
        mut act: impl FnMut(&Step) -> Result<Value, Failed>,
    ) -> Result<(), Failed> {
        let mut failure = None;
        loop {
            fields["method"] = "operate".into();
            fields["step"] = step.into();
            let op = self.ask(fields)?["do"].take();
            let Some(op): Option<Step> = serde_json::from_value(op).map_err(Failed::other)? else { return Ok(()) };
            if op.op == "rethrow" {
                return Err(failure.unwrap_or_else(|| Failed::other("no operation has failed")));
            }
            fields = match act(&op) {
                Ok(result) => json!({"last": {"ok": result}}),
                Err(failed) => json!({"last": {"error": failure.insert(failed).0}}),
            };
        }
    }

    fn ask(&self, mut fields: Value) -> Result<Value, Refusal> {
        let number = self.next.fetch_add(1, Ordering::Relaxed) + 1;
        let (sender, answer) = mpsc::channel();
        self.waiting.lock().unwrap().insert(number, sender);
        fields["call"] = number.into();
        println!("{fields}");
        let answer = answer.recv().expect("the sender is kept until it has sent");
        if let Some(text) = answer["fail"].as_str() { Err(Refusal(text.to_owned())) } else { Ok(answer) }
    }

    pub fn answered(&self, call: u64, answer: Value) {
        let caller = self.waiting.lock().unwrap().remove(&call).expect("the driver answers each call once");
        caller.send(answer).expect("the caller waits");
    }
}
