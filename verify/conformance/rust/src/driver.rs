//! Output to the driver: the results of steps, and calls that wait for its answer.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, mpsc};

use serde_json::{Value, json};
use seriatim_client::BoxError;

use crate::failure::{Failed, Refusal};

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
    waiting: Mutex<HashMap<u64, mpsc::Sender<Option<Refusal>>>>,
}

impl Driver {
    /// Blocks until the driver answers.
    pub fn call(&self, mut fields: Value) -> Result<(), BoxError> {
        let number = self.next.fetch_add(1, Ordering::Relaxed) + 1;
        let (sender, answer) = mpsc::channel();
        self.waiting.lock().unwrap().insert(number, sender);
        fields["call"] = number.into();
        println!("{fields}");
        answer.recv()?.map_or(Ok(()), |refusal| Err(refusal.into()))
    }

    pub fn answered(&self, call: u64, fail: Option<&str>) {
        let caller = self.waiting.lock().unwrap().remove(&call).expect("the driver answers each call once");
        caller.send(fail.map(|text| Refusal(text.to_owned()))).expect("the caller waits");
    }
}
