//! The driver for a store of a running table server, which makes each call on the driver's behalf. `calls.rs` has the
//! bytes of the calls.
//!
//! The server is only another hop on the way to the store, and keeps nothing between two calls. So the rules of
//! [`Store`] hold as for Redis or PostgreSQL: a call without an answer may still take effect, and every call but
//! [`Store::replace_header`] is sent again after a lost connection.

mod files;

use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use seriatim_client::tables::{StoreCall, Tables};
use seriatim_core::StoreName;
use seriatim_core::text::with_causes;

use self::files::RemoteFiles;
use super::calls::encoding::{Decode, Encode, Input, Unreadable};
use super::calls::{Confirmed, Description, FORMAT, Operation};
use super::partitions::{
    ADD, APPLY, Answer, CONFIRM, CREATE, Confirmation, Header, LocalFiles, Partition, READ, REPLACE, Read, Scanned,
    Step, Store, StoreScan, Wait,
};
use super::{AnyStore, Location, StoreError};
use crate::lock;
use crate::store::BoxError;

/// The time that the server may take for a call. Its drivers have shorter timeouts of their own.
const TIMEOUT: Duration = Duration::from_secs(10 * 60);
/// The time for a call whose work grows with the data.
const LONG_TIMEOUT: Duration = Duration::from_secs(24 * 60 * 60);
/// A call takes no further step once it has this many bytes, so that it needs little of the server's memory.
const STEPS_BYTES: usize = 2 << 20;
/// How often a caller that waits for a long call is asked whether it wants to stop.
const STOP_CHECK_EVERY: Duration = Duration::from_millis(100);

/// Carries calls to the process that has the stores. Outside of checks, that process is a table server.
pub(crate) trait Carrier: Send + Sync {
    fn carry(&self, call: StoreCall<'_>) -> Result<Vec<u8>, BoxError>;
}

impl Carrier for Tables {
    fn carry(&self, call: StoreCall<'_>) -> Result<Vec<u8>, BoxError> {
        self.call_store(call).map_err(|error| match error {
            seriatim_client::Error::Table(failure) if failure.message == Unreadable.to_string() => Unreadable.into(),
            error => format!("the table server: {}", with_causes(&error)).into(),
        })
    }
}

/// Sends a call with these fields to a table server, and returns the answer. An error means that there is no answer.
pub(crate) fn call_server<T>(server: &dyn Carrier, operation: Operation, fields: &[&dyn Encode]) -> Result<T, BoxError>
where
    T: for<'a> Decode<'a>,
{
    let mut bytes = vec![FORMAT];
    operation.encode_to(&mut bytes);
    fields.iter().for_each(|field| field.encode_to(&mut bytes));
    let is_long = operation == Operation::ReclaimSpace;
    let call = StoreCall {
        bytes: &bytes,
        is_repeatable: operation != Operation::ReplaceHeader,
        timeout: if is_long { LONG_TIMEOUT } else { TIMEOUT },
    };
    let answer = server.carry(call)?;
    let decoded = Input(&answer).take_last::<T>()?;
    Ok(decoded)
}

/// The way to one store of a table server.
#[derive(Clone)]
struct Route {
    server: Arc<dyn Carrier>,
    store: StoreName,
}

impl Route {
    fn call<T>(&self, operation: Operation, arguments: &[&dyn Encode]) -> Result<Result<T, StoreError>, BoxError>
    where
        T: for<'a> Decode<'a>,
    {
        let mut fields: Vec<&dyn Encode> = vec![&self.store];
        fields.extend_from_slice(arguments);
        call_server(&*self.server, operation, &fields)
    }

    /// Makes a call that changes nothing.
    fn ask<T>(&self, operation: Operation, action: &'static str, arguments: &[&dyn Encode]) -> Result<T, StoreError>
    where
        T: for<'a> Decode<'a>,
    {
        self.call(operation, arguments).map_err(|source| StoreError::refused(action, source))?
    }

    /// Makes a call that may take effect even if no answer arrives.
    fn change<T>(&self, operation: Operation, action: &'static str, arguments: &[&dyn Encode]) -> Result<T, StoreError>
    where
        T: for<'a> Decode<'a>,
    {
        self.call(operation, arguments).map_err(|source| StoreError::doubtful(action, source))?
    }
}

/// A store of a running table server.
pub(crate) struct RemoteStore {
    route: Route,
    description: Description,
    why_unconfirmed: Mutex<Option<String>>,
    files: Option<RemoteFiles>,
}

impl RemoteStore {
    /// Finds the server's store with this name. Returns `None` if the server has no address for it.
    pub fn find(server: &Tables, store: &StoreName) -> Result<Option<AnyStore>, StoreError> {
        RemoteStore::find_through(Arc::new(server.clone()), store)
    }

    /// As [`RemoteStore::find`], with any carrier.
    pub fn find_through(server: Arc<dyn Carrier>, store: &StoreName) -> Result<Option<AnyStore>, StoreError> {
        let route = Route { server, store: store.clone() };
        let description: Option<Description> = route.ask(Operation::Describe, "connect", &[])?;
        let Some(description) = description else { return Ok(None) };
        let files = RemoteFiles::find(&route)?;
        Ok(Some(AnyStore(Box::new(RemoteStore { files, ..RemoteStore::new(route, description) }))))
    }

    fn new(route: Route, description: Description) -> RemoteStore {
        RemoteStore { route, description, why_unconfirmed: Mutex::default(), files: None }
    }
}

/// Fails unless an answer has one item for each item of its call, on which callers rely.
fn one_for_each<T>(action: &'static str, items: Vec<T>, asked: usize) -> Result<Vec<T>, StoreError> {
    if items.len() == asked { Ok(items) } else { Err(StoreError::doubtful(action, Unreadable)) }
}

/// About the bytes that a step takes in a call.
fn bytes_of(step: &Step<'_>) -> usize {
    const OTHER_FIELDS_BYTES: usize = 16;
    let puts = step.puts.iter().chain(&step.overwrites).map(|put| put.row.len() + put.value.map_or(0, <[u8]>::len));
    let removals = step.removals.iter().map(|removal| removal.row.len());
    puts.chain(removals).map(|bytes| bytes + OTHER_FIELDS_BYTES).sum()
}

impl Store for RemoteStore {
    fn location(&self) -> Location {
        self.description.location.clone()
    }

    fn row_bytes_max(&self) -> usize {
        self.description.row_bytes_max
    }

    fn manifest(&self) -> Result<Option<Vec<u8>>, StoreError> {
        self.route.ask(Operation::Manifest, READ, &[])
    }

    fn check_creation(&self) -> Result<String, StoreError> {
        self.route.ask(Operation::CheckCreation, CREATE, &[])
    }

    fn create(&self, manifest: &[u8], partitions: &[Partition], header: Header) -> Result<Vec<u8>, StoreError> {
        self.route.change(Operation::Create, CREATE, &[&manifest, &partitions, &header])
    }

    fn add(&self, partition: Partition, header: Header) -> Result<Option<Header>, StoreError> {
        self.route.change(Operation::Add, ADD, &[&partition, &header])
    }

    fn read(&self, reads: &[Read]) -> Result<Vec<Answer>, StoreError> {
        let mut answers = Vec::with_capacity(reads.len());
        while answers.len() < reads.len() {
            let unanswered = &reads[answers.len()..];
            let further: Vec<Answer> = self.route.ask(Operation::Read, READ, &[&unanswered])?;
            if further.is_empty() {
                break;
            }
            answers.extend(further);
        }
        one_for_each(READ, answers, reads.len())
    }

    fn scan_partitions(&self, scan: &StoreScan<'_>) -> Result<Scanned, StoreError> {
        let StoreScan { partitions, start, end, order, at_most, limits, bytes } = scan;
        let Scanned { headers, page } = self.route.ask::<Scanned>(
            Operation::ScanPartitions,
            READ,
            &[partitions, start, end, order, at_most, limits, bytes],
        )?;
        Ok(Scanned { headers: one_for_each(READ, headers, partitions.len())?, page })
    }

    fn apply(&self, steps: &[Step<'_>]) -> Result<Vec<Option<Header>>, StoreError> {
        let mut headers = Vec::with_capacity(steps.len());
        let mut unsent = steps;
        while !unsent.is_empty() {
            let mut count = 0;
            let mut bytes = 0;
            while count < unsent.len() && bytes < STEPS_BYTES {
                bytes += bytes_of(&unsent[count]);
                count += 1;
            }
            let (sent, rest) = unsent.split_at(count);
            headers.extend(self.route.change::<Vec<Option<Header>>>(Operation::Apply, APPLY, &[&sent])?);
            unsent = rest;
        }
        one_for_each(APPLY, headers, steps.len())
    }

    fn replace_header(&self, partition: Partition, old: Header, new: Header) -> Result<Option<Header>, StoreError> {
        self.route.change(Operation::ReplaceHeader, REPLACE, &[&partition, &old, &new])
    }

    fn confirm(&self, partitions: &[Partition], replicas: u32, wait: Wait<'_>) -> Result<Confirmation, StoreError> {
        let wait_ms = u32::try_from(wait().as_millis()).unwrap_or(u32::MAX);
        let Confirmed { confirmation, why_unconfirmed } =
            self.route.change::<Confirmed>(Operation::Confirm, CONFIRM, &[&partitions, &replicas, &wait_ms])?;
        *lock(&self.why_unconfirmed) = why_unconfirmed;
        let headers = one_for_each(CONFIRM, confirmation.headers, partitions.len())?;
        Ok(Confirmation { headers, replicas: confirmation.replicas, confirmed: confirmation.confirmed })
    }

    fn why_unconfirmed(&self) -> Option<String> {
        lock(&self.why_unconfirmed).clone()
    }

    fn risk(&self) -> Option<String> {
        self.route.ask::<Option<String>>(Operation::Risk, READ, &[]).unwrap_or_default()
    }

    fn is_remote(&self) -> bool {
        true
    }

    fn reconnect(&self) {
        // The next call to the store meets the same failure.
        drop(self.route.ask::<()>(Operation::Reconnect, "connect", &[]));
    }

    fn syncs_slowly(&self) -> bool {
        self.description.syncs_slowly
    }

    /// The call waits on a thread of its own, so that the caller can stop waiting. The server then goes on alone.
    fn reclaim_space(&self, is_stopping: &mut dyn FnMut() -> bool) {
        let (is_waiting, has_ended) = mpsc::channel::<()>();
        let route = self.route.clone();
        let reclaim = move || {
            if let Err(error) = route.ask::<()>(Operation::ReclaimSpace, "give space back", &[]) {
                tracing::warn!("{error}");
            }
            drop(is_waiting);
        };
        match thread::Builder::new().name("seriatim-reclaim".into()).spawn(reclaim) {
            Ok(_) => {
                while has_ended.recv_timeout(STOP_CHECK_EVERY) == Err(RecvTimeoutError::Timeout) && !is_stopping() {}
            }
            Err(error) => tracing::warn!("cannot start a thread that waits for the store's space: {error}"),
        }
    }

    fn local_files(&self) -> Option<&dyn LocalFiles> {
        Some(self.files.as_ref()?)
    }
}
