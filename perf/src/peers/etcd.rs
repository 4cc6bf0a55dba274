//! etcd: puts of small values through its gRPC interface, one member, every put synced.

use std::path::Path;
use std::time::{Duration, Instant};

use prost::Message;
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Status};
use tonic_prost::ProstCodec;

use super::child::{self, Running as Child};
use super::tasks::{self, Round};
use super::{Measured, ONE_ID_CHAINED, Pair, Running, Shape};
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
    vec![Pair { theirs: "put, synced", ours: &[ONE_ID_CHAINED], start: Etcd::start }]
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
        let etcd = Etcd { child, runtime: tasks::runtime(SERVER)? };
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
    child::failed(SERVER, error)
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
        self.runtime.block_on(async {
            let mut callers = Vec::new();
            for connection in 0..u64::from(shape.connections) {
                let channel = self.endpoint().connect().await.map_err(failed)?;
                for caller in 0..u64::from(shape.depth) {
                    callers.push((Grpc::new(channel.clone()), connection << 32 | caller));
                }
            }
            tasks::measure(SERVER, side, callers, repeat_puts).await
        })
    }
}

async fn repeat_puts((mut grpc, seed): (Grpc<Channel>, u64), round: Round) -> Result<(), Error> {
    let mut random = fastrand::Rng::with_seed(seed);
    while !round.is_over() {
        let asked = Instant::now();
        put(&mut grpc, random.u64(0..KEYS)).await.map_err(failed)?;
        round.record(asked.elapsed());
    }
    Ok(())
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
