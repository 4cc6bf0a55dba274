//! etcd: puts of small values through its gRPC interface, at the leader of one or three members, every put synced.

use std::path::Path;
use std::time::{Duration, Instant};

use prost::Message;
use seriatim_kit::Port;
use seriatim_load::error::Error;
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Status};
use tonic_prost::ProstCodec;

use super::child::{self, Running as Child};
use super::tasks::{self, Round};
use super::{Measured, ONE_ID, ONE_ID_CHAINED, Pair, Running, Shape};

const SERVER: &str = "etcd";
/// Timeout for the first put: the members must first elect a leader.
const READY_MAX: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Keys that puts are spread over.
const KEYS: u64 = 10_000;

pub(super) fn version() -> Result<String, Error> {
    child::version(SERVER, "etcd-server")
}

pub(super) fn pairs() -> Vec<Pair> {
    vec![Pair { title: "etcd put, synced", theirs: "put, synced", ours: &[ONE_ID_CHAINED], start: || Etcd::start(1) }]
}

pub(super) fn cluster_pairs() -> Vec<Pair> {
    let (title, theirs) = ("etcd put, synced", "put, synced, three members");
    vec![Pair { title, theirs, ours: &[ONE_ID, ONE_ID_CHAINED], start: || Etcd::start(3) }]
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

/// `etcdserverpb.StatusResponse`, as far as it is used.
#[derive(Clone, PartialEq, Message)]
struct StatusResponse {
    #[prost(message, required, tag = "1")]
    header: ResponseHeader,
    #[prost(uint64, tag = "4")]
    leader: u64,
}

#[derive(Clone, PartialEq, Message)]
struct ResponseHeader {
    #[prost(uint64, tag = "2")]
    member_id: u64,
}

struct Etcd {
    members: Vec<Child>,
    runtime: tokio::runtime::Runtime,
}

impl Etcd {
    fn start(members: usize) -> Result<Box<dyn Running>, Error> {
        let peers = (0..members).map(|_| Ok(format!("http://{}", Port::reserve().map_err(failed)?.keep())));
        let peers = peers.collect::<Result<Vec<_>, Error>>()?;
        let members = (0..members).map(|member| Etcd::start_member(member, &peers)).collect::<Result<_, _>>()?;
        let etcd = Etcd { members, runtime: tasks::runtime(SERVER)? };
        etcd.members.iter().try_for_each(|member| etcd.wait_until_it_takes_puts(member))?;
        Ok(Box::new(etcd))
    }

    fn start_member(member: usize, peers: &[String]) -> Result<Child, Error> {
        Child::start(SERVER, |directory: &Path, [client]: [u16; 1]| {
            let (client, peer) = (format!("http://127.0.0.1:{client}"), peers[member].clone());
            let data = directory.join("data").to_string_lossy().into_owned();
            let cluster: Vec<_> = peers.iter().enumerate().map(|(name, peer)| format!("{name}={peer}")).collect();
            let settings = [
                ("--name", &member.to_string()),
                ("--data-dir", &data),
                ("--listen-client-urls", &client),
                ("--advertise-client-urls", &client),
                ("--listen-peer-urls", &peer),
                ("--initial-advertise-peer-urls", &peer),
                ("--initial-cluster", &cluster.join(",")),
                ("--log-level", &"error".to_owned()),
                // Enough for every version of a run, since nothing is compacted.
                ("--quota-backend-bytes", &(8u64 << 30).to_string()),
            ];
            settings.iter().flat_map(|(name, value)| [(*name).to_owned(), (*value).clone()]).collect()
        })
    }

    /// A follower would forward each put, which costs a further round trip.
    async fn leader(&self) -> Result<Endpoint, Error> {
        for member in self.members.iter().map(endpoint) {
            let mut grpc = Grpc::new(member.connect_lazy());
            let status: StatusResponse =
                call(&mut grpc, "/etcdserverpb.Maintenance/Status", ()).await.map_err(failed)?;
            if status.leader == status.header.member_id {
                return Ok(member);
            }
        }
        Err(failed("no member is the leader; repeat the run on a quieter machine"))
    }

    fn wait_until_it_takes_puts(&self, member: &Child) -> Result<(), Error> {
        self.runtime.block_on(async {
            let started = Instant::now();
            let mut grpc = Grpc::new(endpoint(member).connect_lazy());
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

fn endpoint(member: &Child) -> Endpoint {
    Endpoint::from_shared(format!("http://127.0.0.1:{}", member.port)).expect("an address is a URI")
}

fn failed(error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> Error {
    child::failed(SERVER, error)
}

/// One put, and its answer.
async fn put(grpc: &mut Grpc<Channel>, key: u64) -> Result<(), Status> {
    let put = PutRequest { key: format!("key-{key:012}").into_bytes(), value: key.to_le_bytes().to_vec() };
    call(grpc, "/etcdserverpb.KV/Put", put).await.map(|PutResponse {}| ())
}

async fn call<R: Message + Default + 'static>(
    grpc: &mut Grpc<Channel>,
    path: &'static str,
    request: impl Message + 'static,
) -> Result<R, Status> {
    grpc.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
    Ok(grpc.unary(Request::new(request), PathAndQuery::from_static(path), ProstCodec::default()).await?.into_inner())
}

impl Running for Etcd {
    fn measure(&mut self, shape: Shape, side: Duration) -> Result<Measured, Error> {
        self.runtime.block_on(async {
            let (leader, mut callers) = (self.leader().await?, Vec::new());
            for connection in 0..u64::from(shape.connections) {
                let channel = leader.connect().await.map_err(failed)?;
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
