//! The Rust client of Seriatim. [`tables`] has transactions on the tables of a table server. The rest of the crate is the
//! client of a sequencer, blocking and async, for stores of your own.
//!
//! ```text
//!       Tx ──▶ Client ──▶ Link ──▶ Session ──▶ bytes     many callers, one connection, frames shared
//!  AsyncTx ──▶ AsyncClient ─┘                            the same for tasks, with the feature `tokio`
//!           BulkConnection ──────▶ Session ──▶ bytes     one caller, many requests in flight
//!            your own loop ──────▶ Session ──▶ bytes     no socket at all
//! ```
//!
//! ```no_run
//! use seriatim_client::{Client, ClientOptions, Outcome};
//! use seriatim_types::{BeginOptions, ChangeSet, StoreName};
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let client = Client::connect("127.0.0.1:7600", ClientOptions::default())?;
//! client.register_store(&StoreName::new("accounts")?)?; // before the store's first write
//! let tx = client.begin(BeginOptions::default())?;
//! // Read the newest version of each key for which `tx.sees(version)?`; write under `tx.write_pointer()`.
//! let version = tx.write_pointer();
//! match tx.commit(&ChangeSet::of_writes([b"accounts/7".as_slice()])) {
//!     Ok(csn) => println!("{version} committed as number {csn}"),
//!     Err(error) if error.outcome() == Outcome::NotCommitted => { /* remove the writes, then */ tx.abort_after_rollback()?; }
//!     Err(error) => return Err(error.into()),
//! }
//! # Ok(()) }
//! ```
//!
//! For a transaction over several stores, implement [`Participant`] for each. A [`TransactionContext`] makes them write
//! under one pointer, rolls back only once the outcome is known, and invalidates the transaction if a rollback fails. A
//! [`TransactionExecutor`] runs a closure in a context and retries conflicts.
//!
//! ```no_run
//! use std::borrow::Cow;
//! use std::collections::BTreeMap;
//! use std::sync::{Arc, Mutex};
//!
//! use seriatim_client::*;
//! use seriatim_types::{StoreName, TransactionView, WritePointer};
//!
//! /// A client of some store that keeps versions, with a buffer in front.
//! struct Accounts {
//!     city: &'static str,
//!     store: Store,
//!     view: Mutex<Option<TransactionView>>,
//!     buffer: Mutex<BTreeMap<(String, WritePointer), i64>>,
//! }
//!
//! impl Accounts {
//!     fn put(&self, key: &str, coins: i64) {
//!         let version = self.view.lock().unwrap().as_ref().expect("a transaction is active").write_pointer();
//!         self.buffer.lock().unwrap().insert((key.to_owned(), version), coins);
//!     }
//! }
//!
//! impl Participant for Accounts {
//!     fn name(&self) -> Cow<'_, str> {
//!         self.city.into()
//!     }
//!
//!     fn store_name(&self) -> Option<StoreName> {
//!         StoreName::new(self.city).ok()
//!     }
//!
//!     fn start(&self, view: &TransactionView) -> Result<(), BoxError> {
//!         self.buffer.lock().unwrap().clear();
//!         self.update(view)
//!     }
//!
//!     fn update(&self, view: &TransactionView) -> Result<(), BoxError> {
//!         *self.view.lock().unwrap() = Some(view.clone());
//!         Ok(())
//!     }
//!
//!     fn changes(&self, changes: &mut KeyedChanges) -> Result<(), BoxError> {
//!         // All stores of a sequencer share one key space.
//!         let key = |key: &str| format!("{}/{key}", self.city).into_bytes();
//!         self.buffer.lock().unwrap().keys().for_each(|(written, _)| changes.write(&key(written)));
//!         Ok(())
//!     }
//!
//!     fn flush(&self) -> Result<(), BoxError> {
//!         self.buffer.lock().unwrap().iter().try_for_each(|((key, version), coins)| self.store.put(key, *version, *coins))
//!     }
//!
//!     fn rollback(&self) -> Result<Rollback, BoxError> {
//!         self.buffer.lock().unwrap().keys().try_for_each(|(key, version)| self.store.remove(key, *version))?;
//!         Ok(Rollback::Clean)
//!     }
//! }
//!
//! # #[derive(Default)]
//! # struct Store;
//! # impl Store {
//! #     fn put(&self, _: &str, _: WritePointer, _: i64) -> Result<(), BoxError> { Ok(()) }
//! #     fn remove(&self, _: &str, _: WritePointer) -> Result<(), BoxError> { Ok(()) }
//! # }
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let client = Arc::new(Client::connect("127.0.0.1:7600", ClientOptions::default())?);
//! let [bern, rome] = ["bern", "rome"].map(|city| {
//!     Arc::new(Accounts { city, store: Store::default(), view: Mutex::default(), buffer: Mutex::default() })
//! });
//! let mut context = TransactionContext::new(client, [bern.clone() as Arc<dyn Participant>, rome.clone()]);
//! context.start(StartOptions { label: Some("transfer".into()), ..StartOptions::default() })?;
//! bern.put("alice", 70);
//! rome.put("bob", 30);
//! match context.finish() {
//!     Ok(committed) => println!("{} committed as number {}", committed.tx, committed.csn),
//!     Err(error) => match error.conflict() {
//!         // Its key, its winner, and the winner's label.
//!         Some(conflict) => println!("{conflict}"),
//!         None => println!("{error}: {:?}", error.state()),
//!     },
//! }
//! # Ok(()) }
//! ```
//!
//! # Layers
//!
//! Each module uses only modules below it.
//!
//! | module | contents |
//! |---|---|
//! | [`testing`] | a throw-away table server |
//! | [`tables`] | the client of a table server |
//! | `tasks` | the async client |
//! | `context` | transactions over participants, retry policies |
//! | `blocking` | the blocking client, its transactions, pipelines, atomic batches and feeds |
//! | `connection` | sockets, leader discovery, connection sharing, retries of single calls |
//! | `error` | errors of calls |
//! | `protocol` | the protocol state machine, without I/O |
//! | `config` | addresses, options, tokens, TLS settings |
//! | `util` | random numbers, clock, fork detection, caught panics, hot keys, registered stores |
//!
//! # Trade-offs
//!
//! Waiting callers do the socket I/O for each other. A single caller pays two system calls and no thread switch, and
//! calls that arrive during a write share the next frame. In return, a caller may have to dispatch other replies from
//! the read that brought its own. A client has two background threads: one connects, and one ends dropped
//! transactions. An async client adds two I/O threads, a timer thread, and a task on each runtime that has several calls
//! in flight.
//!
//! There is no connection pool. Only an executor and [`Client::run`] retry whole transactions, because that needs
//! the caller's code.
#![forbid(unsafe_code)]

mod blocking;
mod config;
mod connection;
mod context;
mod error;
mod protocol;
pub mod tables;
#[cfg(feature = "tokio")]
mod tasks;
pub mod testing;
mod util;

pub use blocking::batch::{RecordedBatch, Writes};
pub use blocking::chained::Chained;
pub use blocking::client::Client;
pub use blocking::pipeline::{Pipeline, Pipelined};
pub use blocking::read_snapshot::ReadSnapshot;
pub use blocking::tx::Tx;
pub use config::address::{Address, Addresses};
pub use config::options::ClientOptions;
#[cfg(feature = "tls")]
pub use config::tls::{Tls, TlsError};
pub use config::token::Token;
pub use connection::bulk_connection::BulkConnection;
pub use connection::call::Page;
#[doc(hidden)]
pub use connection::relay::RelayConnection;
pub use context::change_key::{Cell, ConflictLevel};
pub use context::executor::{ExecuteError, Executed, TransactionExecutor};
pub use context::failure::{Conflict, ConflictKey, ContextError, Failure, Step, TransactionState};
pub use context::keyed_changes::{Access, KEY_BYTES_MAX_DEFAULT, KeyedChanges};
pub use context::participant::{BoxError, Participant, Rollback};
pub use context::retry::{Retries, RetryOn, RetryPolicy};
pub use context::service::TransactionService;
pub use context::start_options::{CommitForm, StartOptions};
pub use context::transaction_context::{Committed, SETTLE_FOR_DEFAULT, TransactionContext};
pub use error::{Cause, Error, Outcome, ServerError};
pub use protocol::requests::AnswerPlace;
pub use protocol::session::feeds::AnyAnswer;
pub use protocol::session::{Answer, Begun, ProtocolError, Session};
#[cfg(feature = "tokio")]
pub use tasks::async_client::{AsyncClient, AsyncPipeline};
#[cfg(feature = "tokio")]
pub use tasks::async_tx::AsyncTx;
pub use util::clock::{Clock, SystemClock};
pub use util::panic::Panic;

pub use seriatim_types::{feed, tuple};
// The core types of an ordinary transaction, so that a program needs no second dependency.
pub use seriatim_types::{
    BeginOptions, ChangeId, ChangeSet, CommitNumber, Isolation, StoreName, TransactionView, WritePointer,
};
