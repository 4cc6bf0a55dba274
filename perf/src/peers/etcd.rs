//! etcd: puts of small values through its gRPC interface, one member, every put synced.

use std::cell::RefCell;
use std::path::Path;
use std::rc::Rc;
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use prost::Message;
use tokio::task::LocalSet;
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Status};
use tonic_prost::ProstCodec;

use super::child::{self, Running as Child};
use super::{Measured, Pair, Running, Shape, one_write};
use crate::error::Error;

const SERVER: &str = "etcd";
/// Timeout for the first put: the member must first elect itself.
const READY_MAX: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Keys that puts are spread over.
const KEYS: u64 = 10_000;

pub(super) fn version() -> Result<String, Error> {
    child::version(SERVER, "etcd-server")
}

pub(super) fn pairs() -> Vec<Pair> {
    vec![Pair { theirs: "put, synced", ours: "begin + durable commit", load: one_write(), start: Etcd::start }]
}

/// `etcdserverpb.PutRequest`, as far as it is used.
#[derive(Clone, PartialEq, Message)]
struct PutRequest {
    #[prost(bytes = "vec", tag = "1")]
    key: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    value: Vec<u8>,
}

/// `etcdserverpb.PutResponse`; its fields are not needed.
#[derive(Clone, PartialEq, Message)]
struct PutResponse {}

struct Etcd {
    child: Child,
    runtime: tokio::runtime::Runtime,
}

impl Etcd {
    fn start() -> Result<Box<dyn Running>, Error> {
        let child = Child::start(SERVER, |directory: &Path, [client, peer]: [u16; 2]| {
            let (client, peer) = (format!("http://127.0.0.1:{client}"), format!("http://127.0.0.1:{peer}"));
            let data = directory.join("data").to_string_lossy().into_owned();
            let cluster = format!("default={peer}");
            let settings = [
                ("--data-dir", &data),
                ("--listen-client-urls", &client),
                ("--advertise-client-urls", &client),
                ("--listen-peer-urls", &peer),
                ("--initial-advertise-peer-urls", &peer),
                ("--initial-cluster", &cluster),
                ("--log-level", &"error".to_owned()),
                // Enough for every version of a run, since nothing is compacted.
                ("--quota-backend-bytes", &(8u64 << 30).to_string()),
            ];
            settings.iter().flat_map(|(name, value)| [(*name).to_owned(), (*value).clone()]).collect()
        })?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let etcd = Etcd { child, runtime: runtime.map_err(|source| Error::Program { program: SERVER, source })? };
        etcd.wait_until_it_takes_puts()?;
        Ok(Box::new(etcd))
    }

    fn endpoint(&self) -> Endpoint {
        Endpoint::from_shared(format!("http://127.0.0.1:{}", self.child.port)).expect("an address is a URI")
    }

    fn wait_until_it_takes_puts(&self) -> Result<(), Error> {
        self.runtime.block_on(async {
            let started = Instant::now();
            let mut grpc = Grpc::new(self.endpoint().connect_lazy());
            loop {
                match put(&mut grpc, 0).await {
                    Ok(()) => return Ok(()),
                    Err(status) if started.elapsed() > READY_MAX => return Err(failed(status)),
                    Err(_) => tokio::time::sleep(POLL_INTERVAL).await,
                }
            }
        })
    }
}

fn failed(error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> Error {
    Error::Program { program: SERVER, source: std::io::Error::other(error) }
}

/// One put, and its answer.
async fn put(grpc: &mut Grpc<Channel>, key: u64) -> Result<(), Status> {
    grpc.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
    let put = PutRequest { key: format!("key-{key:012}").into_bytes(), value: key.to_le_bytes().to_vec() };
    let path = PathAndQuery::from_static("/etcdserverpb.KV/Put");
    let codec = ProstCodec::<PutRequest, PutResponse>::default();
    grpc.unary(Request::new(put), path, codec).await.map(|_| ())
}

impl Running for Etcd {
    fn measure(&mut self, shape: Shape, side: Duration) -> Result<Measured, Error> {
        let latency = Histogram::<u64>::new_with_max(60_000_000_000, 3).expect("valid histogram bounds");
        let latency = Rc::new(RefCell::new(latency));
        let tasks = LocalSet::new();
        let elapsed = tasks.block_on(&self.runtime, async {
            let mut callers = Vec::new();
            for connection in 0..u64::from(shape.connections) {
                let channel = self.endpoint().connect().await.map_err(failed)?;
                for caller in 0..u64::from(shape.depth) {
                    callers.push((Grpc::new(channel.clone()), connection << 32 | caller));
                }
            }
            let started = Instant::now();
            let calls = callers.into_iter().map(|(mut grpc, seed)| {
                let latency = latency.clone();
                tokio::task::spawn_local(async move {
                    let mut random = fastrand::Rng::with_seed(seed);
                    while started.elapsed() < side {
                        let asked = Instant::now();
                        put(&mut grpc, random.u64(0..KEYS)).await?;
                        let ns = asked.elapsed().as_nanos() as u64;
                        latency.borrow_mut().record(ns.clamp(1, 60_000_000_000)).expect("within bounds");
                    }
                    Ok::<(), Status>(())
                })
            });
            for call in calls.collect::<Vec<_>>() {
                call.await.map_err(failed)?.map_err(failed)?;
            }
            Ok::<Duration, Error>(started.elapsed())
        })?;
        let latency = latency.borrow();
        let us = |quantile| latency.value_at_quantile(quantile) as f64 / 1e3;
        Ok(Measured { per_s: latency.len() as f64 / elapsed.as_secs_f64(), p50_us: us(0.5), p99_us: us(0.99) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_put_is_encoded_as_etcd_reads_it() {
        let put = PutRequest { key: b"k".to_vec(), value: b"vw".to_vec() };
        assert_eq!(put.encode_to_vec(), [0x0a, 1, b'k', 0x12, 2, b'v', b'w']);
        // Unknown fields, such as the header, are ignored.
        assert_eq!(PutResponse::decode(&[0x0a, 2, 0x18, 7][..]), Ok(PutResponse {}));
    }
}
