//! The gateway for Tephra's clients, turn by turn. `verify/tephra` judges it with the real client.

mod client;
mod failures;
mod methods;
mod sockets;

use std::net::SocketAddr;

use seriatim_net::{ConnectionId, TephraOptions};

use crate::common::harness::{Harness, Machine};
use client::{Answer, Value};

/// Fields of a transaction.
const READ_POINTER: i16 = 2;
const INVALID: i16 = 3;
const IN_PROGRESS: i16 = 4;
const FIRST_SHORT: i16 = 5;
const WRITE_POINTER: i16 = 7;
const CHECKPOINTS: i16 = 8;

/// Fields of a result that hold an exception.
const NOT_IN_PROGRESS: i16 = 1;
const CONFLICT: i16 = 2;

fn options() -> TephraOptions {
    let mut options = TephraOptions::new(SocketAddr::from(([127, 0, 0, 1], 0)));
    options.allow_admin = true;
    options
}

fn keys(keys: &[&str]) -> Value {
    Value::Set(keys.iter().map(|key| Value::text(key)).collect())
}

fn id(transaction: &Value) -> i64 {
    transaction.number(1)
}

fn gateway(machine: &Machine) -> (Harness, ConnectionId) {
    gateway_with(machine, &options())
}

fn gateway_with(machine: &Machine, options: &TephraOptions) -> (Harness, ConnectionId) {
    let mut server = machine.start();
    server.pipeline.serve_tephra(options);
    let client = server.open_tephra();
    (server, client)
}

impl Answer {
    fn value(self) -> Value {
        let Answer::Returned(value) = self else { panic!("{self:?}") };
        value
    }

    /// The field of the declared exception.
    fn thrown(&self) -> i16 {
        let Answer::Thrown(field, _) = self else { panic!("{self:?}") };
        *field
    }

    fn failed(self) -> String {
        let Answer::Failed(text) = self else { panic!("{self:?}") };
        text
    }
}

impl Harness {
    fn send_call(&mut self, client: ConnectionId, method: &str, arguments: &[Value]) {
        self.send(client, |out, _| out.extend(client::call(method, arguments)));
    }

    fn answer(&mut self, client: ConnectionId) -> Option<Answer> {
        self.take_thrift_message(client).map(|message| client::answer(&message))
    }

    /// Lets time pass until a reply arrives.
    fn await_answer(&mut self, client: ConnectionId) -> Answer {
        for _ in 0..2_000 {
            self.turn();
            match self.answer(client) {
                Some(answer) => return answer,
                None => self.clock_only(std::time::Duration::from_millis(2)),
            }
        }
        panic!("no reply on {client:?}; closed: {}", self.is_closed(client));
    }

    fn call(&mut self, client: ConnectionId, method: &str, arguments: &[Value]) -> Answer {
        self.send_call(client, method, arguments);
        self.await_answer(client)
    }

    fn start_short(&mut self, client: ConnectionId) -> Value {
        self.call(client, "startShortClientId", &[Value::text("7@host")]).value()
    }

    fn check(&mut self, client: ConnectionId, tx: i64, written: &[&str]) -> Answer {
        self.call(client, "canCommitOrThrow", &[Value::I64(tx), keys(written)])
    }

    fn commit_or_throw(&mut self, client: ConnectionId, tx: i64) -> Answer {
        self.call(client, "commitOrThrow", &[Value::I64(tx), Value::I64(tx)])
    }

    /// Starts a transaction and checks its keys.
    fn checked(&mut self, client: ConnectionId, written: &[&str]) -> i64 {
        let tx = id(&self.start_short(client));
        assert_eq!(self.check(client, tx, written), Answer::Void);
        tx
    }

    fn committed(&mut self, client: ConnectionId, written: &[&str]) -> i64 {
        let tx = self.checked(client, written);
        assert_eq!(self.commit_or_throw(client, tx), Answer::Void);
        tx
    }

    fn invalidated(&mut self, client: ConnectionId) -> i64 {
        let tx = id(&self.start_short(client));
        assert_eq!(self.call(client, "invalidateTx", &[Value::I64(tx)]).value(), Value::Bool(true));
        tx
    }
}
