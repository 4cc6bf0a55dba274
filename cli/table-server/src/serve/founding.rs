//! How a server with `--members` that is no member yet decides between joining its cluster and creating it.
//!
//! A second cluster would accept commits that the first knows nothing of. A server with an empty disk cannot tell by
//! itself whether the cluster is new, or whether its disk was lost while the others are away. So silence never counts:
//!
//! - If any other server answers as a member of a cluster, this server joins that cluster.
//! - A server creates the cluster only if **every** other server answers that its disk is empty. The creator is the
//!   server that has data, such as a restored directory, or else the first of the list.
//! - A server with an empty disk creates no cluster for stores that hold a database. All disks are then lost or not
//!   mounted, and a new sequencer would not fit those stores.
//!
//! **The answers.** A server that waits has no log to open. It runs a *waiting room* on its port for the other members:
//! a tiny sequencer in memory, whose sequencer ID says whether the disk is empty. That gives the answer the TLS and
//! the tokens of any other, and no client of the real cluster ever connects to that port.
//!
//! **Two creators.** Lists that differ, or a restore between two questions, could let two servers each see the other as
//! empty. A server therefore closes its room before it creates the cluster, and then asks all others again. Of two such
//! servers, at least one finds the other's room closed, and goes on waiting.
//!
//! **A crash.** The creation is one image in the log. Before that image is on disk, the directory is empty or a
//! standalone sequencer's, and the next start decides again. Afterwards it is a member's, and never comes here again.

use std::error::Error;
use std::io::ErrorKind;
use std::thread::{self, JoinHandle};

use seriatim_client::{Cause, Client, ClientOptions};
use seriatim_console::output::chain;
use seriatim_console::target::describe;
use seriatim_core::Limits;
use seriatim_kv::{AnyStore, Db};
use seriatim_net::{ClusterStart, Embedded, Failure, Options, Server, ServerOptions, Stop, StorageKind};
use seriatim_server::serve::listeners::not_started;
use seriatim_wire::ErrorCode;

use super::backup::BackgroundArgs;
use super::log_directory::{Content, LogDirectory};
use super::member_list::{ListedMember, MemberList};
use super::waiting::Waiting;
use crate::stores::Stores;

/// The sequencer IDs of the two kinds of waiting rooms. Real IDs are random.
const EMPTY_ROOM: u128 = 1;
const ROOM_WITH_DATA: u128 = 2;

/// Why an empty directory must not get a new sequencer.
pub const STORES_WITHOUT_LOG: &str = "the stores hold a database, but the log of its sequencer is missing: give --data the \
    directory with that log, and check that its disk is mounted; if the log is lost for good, get the rows out with \
    `seriatim tables salvage`, or use `seriatim tables restore` if your backup is further than the stores";

const HAS_BEGUN_TO_JOIN: &str = "has begun to join a cluster: if that cluster is gone, stop that server, move its data \
    directory aside, and start it again";

/// What another server has answered.
#[derive(Clone, PartialEq, Eq, Debug)]
enum Answer {
    InCluster,
    Empty,
    HasData,
    /// It has given no answer to rely on, for this reason.
    Unclear(String),
}

/// What a server does about its cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Step {
    Join,
    Create,
}

/// A server that is on the list of members, but whose directory is not a member's.
pub struct Candidate<'a> {
    pub members: &'a MemberList,
    pub own: &'a ListedMember,
    pub log: &'a LogDirectory,
    pub stores: &'a Stores,
    pub backup: &'a BackgroundArgs,
    /// The options of the sequencer that it will run.
    pub options: &'a ServerOptions,
    /// The options for asking the others.
    pub client_options: ClientOptions,
}

impl Candidate<'_> {
    /// Waits until the cluster exists, or until this server may create it.
    pub fn decide(&self, waiting: &Waiting) -> Result<Step, Box<dyn Error>> {
        let mut room = None;
        waiting.until(|| {
            let step = self.ask_all().and_then(|step| match step {
                Step::Join => Ok(step),
                Step::Create => {
                    self.check_stores_answer()?;
                    drop(room.take());
                    self.ask_all()
                }
            });
            if step.is_err() && room.is_none() {
                match WaitingRoom::open(self.options, self.log.content) {
                    Ok(opened) => room = Some(opened),
                    // Waiting does not help against this failure.
                    Err(error) => return Ok(Err(error)),
                }
            }
            step.map(Ok)
        })
    }

    /// The next step, or the reason for waiting.
    fn ask_all(&self) -> Result<Step, String> {
        let others = self.members.all().iter().filter(|member| *member != self.own);
        let answer_of =
            |member: &ListedMember| ask(&member.sequencer_address(), &member.peer_address(), &self.client_options);
        let answers = others.map(|member| (member.sequencer_address(), answer_of(member)));
        let first = &self.members.all()[0];
        choose(self.log.content, (first != self.own).then_some(first.host.as_str()), answers)
    }

    /// Fails while the stores cannot be asked, or they or the backup forbid a cluster that starts empty.
    fn check_stores_answer(&self) -> Result<(), String> {
        let holds_database = holds_database(self.stores).map_err(|error| chain(error.as_ref()))?;
        match self.log.content {
            Content::Nothing if holds_database => Err(format!("no member has data; {STORES_WITHOUT_LOG}")),
            Content::Nothing => self.backup.check_new_database(),
            _ => Ok(()),
        }
    }
}

/// Asks another server for its state: at the address of its `sequencer`, and at that of its `room` if no sequencer runs.
fn ask(sequencer: &str, room: &str, options: &ClientOptions) -> Answer {
    let answer = match Client::connect(sequencer, options.clone()) {
        Ok(sequencer) => sequencer.members().map(|members| match members.me {
            0 => Answer::Unclear("runs a sequencer outside any cluster: start it with --members".to_owned()),
            _ if members.lines.is_empty() => Answer::Unclear(HAS_BEGUN_TO_JOIN.to_owned()),
            _ => Answer::InCluster,
        }),
        // Only a room gives the answers below, so a running member that hangs up is not taken for an empty server.
        Err(error) if is_closed_port(&error) || has_hung_up(&error) => {
            Client::connect(room, options.clone()).map(|room| match room.hello().store.0 {
                EMPTY_ROOM => Answer::Empty,
                ROOM_WITH_DATA => Answer::HasData,
                _ => Answer::Unclear("has another server on its port for members: stop that server".to_owned()),
            })
        }
        Err(error) => Err(error),
    };
    answer.unwrap_or_else(|error| Answer::Unclear(explain(&error)))
}

/// The rule of this file's header. `first` is the first host of the list, unless that is this server. Returns as soon
/// as one answer shows a cluster.
fn choose(own: Content, first: Option<&str>, answers: impl Iterator<Item = (String, Answer)>) -> Result<Step, String> {
    let mut obstacles = Vec::new();
    for (member, answer) in answers {
        match answer {
            Answer::InCluster => return Ok(Step::Join),
            Answer::Empty => {}
            Answer::HasData if own == Content::Nothing => {
                obstacles.push(format!("{member} has data, and is to create the cluster: see its log if this lasts"));
            }
            Answer::HasData => obstacles
                .push(format!("{member} has data too, but a cluster starts from one directory: move the others aside")),
            Answer::Unclear(why) => obstacles.push(format!("{member} {why}")),
        }
    }
    if !obstacles.is_empty() {
        return Err(format!("it finds no cluster, and a new one needs all members; {}", obstacles.join("; ")));
    }
    match first.filter(|_| own == Content::Nothing) {
        Some(first) => Err(format!("{first} is to create the cluster: see its log if this lasts")),
        None => Ok(Step::Create),
    }
}

fn is_closed_port(error: &seriatim_client::Error) -> bool {
    matches!(
        error,
        seriatim_client::Error::Connect { cause: Cause::Io(io), .. } if io.kind() == ErrorKind::ConnectionRefused
    )
}

/// Whether the connection was accepted, and then closed without an answer. A proxy does so for a closed port behind it.
fn has_hung_up(error: &seriatim_client::Error) -> bool {
    use ErrorKind::{BrokenPipe, ConnectionAborted, ConnectionReset, UnexpectedEof};
    match error {
        seriatim_client::Error::Connect { cause: Cause::Io(io), .. } => {
            matches!(io.kind(), BrokenPipe | ConnectionAborted | ConnectionReset | UnexpectedEof)
        }
        error => matches!(error, seriatim_client::Error::Connect { cause: Cause::Closed, .. }),
    }
}

/// Why a server has not answered, as the rest of a sentence about that server.
fn explain(error: &seriatim_client::Error) -> String {
    match error {
        error if is_closed_port(error) => "is not running: start it".to_owned(),
        error if has_hung_up(error) => {
            format!("is not running behind its proxy, or cannot be reached ({})", describe(error))
        }
        seriatim_client::Error::Connect { cause: Cause::Server(reply), .. }
            if reply.code == ErrorCode::Unauthorized =>
        {
            "refuses this server: give all members the same --cluster-secret".to_owned()
        }
        seriatim_client::Error::Connect { cause: Cause::TokenInPlainText, .. } => {
            "would get this server's token in plain text: give --tls-cert and --cluster-ca, or add `sequencer` to --trust-network"
                .to_owned()
        }
        error => format!("cannot be reached ({})", describe(error)),
    }
}

/// The options of a sequencer that serves no transactions.
fn tiny_sequencer() -> Options {
    let limits = Limits {
        open_max: 1 << 10,
        conflict_index_bytes: 1 << 12,
        event_ring_slots: 1 << 10,
        winners: 1,
        ..Limits::default()
    };
    Options { limits, ..Options::default() }
}

/// Whether any store has the identity record of a database. Fails if none has, and a store cannot be asked.
pub fn holds_database(stores: &Stores) -> Result<bool, Box<dyn Error>> {
    let unrelated = Embedded::in_memory(&tiny_sequencer())?;
    let mut failure: Option<Box<dyn Error>> = None;
    for store in stores.connect_each(AnyStore::connect) {
        let records = store.map_err(Box::<dyn Error>::from);
        match records.and_then(|store| Ok(Db::sharded([store], unrelated.clone()).identities()?)) {
            Ok(records) if records.iter().any(|(_, record)| record.is_some()) => return Ok(true),
            Ok(_) => {}
            Err(error) => failure = Some(error),
        }
    }
    failure.map_or(Ok(false), Err)
}

/// Makes the directory that of the first member of a new cluster, which inherits the directory's data.
///
/// The server then starts once more, like any other member. A founder that went on running would warn the operator to
/// remove a flag that was never given.
pub fn create_cluster(options: &ServerOptions) -> Result<(), Box<dyn Error>> {
    let mut options = options.clone();
    options.pipeline.limits.large_pages = false;
    options.pipeline.cluster.iter_mut().for_each(|cluster| cluster.birth = ClusterStart::Founder);
    let founder = Server::start(options).map_err(|error| not_started(error, "--members"))?;
    founder.stop_handle().stop();
    founder.run()?;
    tracing::info!("created the cluster");
    Ok(())
}

/// Tells the other servers whether this one has data, until it is dropped.
struct WaitingRoom {
    stop: Stop,
    thread: Option<JoinHandle<Result<(), Failure>>>,
}

impl WaitingRoom {
    fn open(member: &ServerOptions, content: Content) -> Result<WaitingRoom, Box<dyn Error>> {
        let mut options = ServerOptions::new(StorageKind::Memory);
        options.listen = member.peers.listen;
        // The room is on the port for members, with the credentials of the port for clients. It tells nothing secret.
        options.trust_network.clients = member.trust_network.clients || member.trust_network.members;
        options.identity = member.identity.clone();
        options.gate = member.gate.clone();
        options.pipeline = tiny_sequencer();
        let id = if content == Content::Nothing { EMPTY_ROOM } else { ROOM_WITH_DATA };
        options.pipeline.log.store = Some(seriatim_wal::SequencerId(id));
        let mut server = Server::start(options).map_err(|error| not_started(error, "--members"))?;
        server.set_threads(1);
        server.disable_busy_poll();
        let stop = server.stop_handle();
        let thread = thread::Builder::new().name("waiting room".to_owned()).spawn(move || server.run())?;
        Ok(WaitingRoom { stop, thread: Some(thread) })
    }
}

impl Drop for WaitingRoom {
    fn drop(&mut self) {
        self.stop.stop();
        // The port is closed once the thread has ended, whatever its result.
        drop(self.thread.take().map(JoinHandle::join));
    }
}

#[cfg(test)]
mod tests {
    use seriatim_kit::{Port, Proxy};

    use super::Answer::{Empty, HasData, InCluster, Unclear};
    use super::*;

    #[test]
    fn waiting_server_is_found_behind_a_proxy() {
        let ports = [(); 2].map(|()| Port::reserve().unwrap());
        let [sequencer, room] = ports.each_ref().map(|port| Proxy::to(port.address()).unwrap().address().to_string());
        let options = ClientOptions::default();
        assert!(matches!(ask(&sequencer, &room, &options), Unclear(why) if why.starts_with("is not running")));
        let mut member = ServerOptions::new(StorageKind::Memory);
        member.peers.listen = ports[1].address();
        let _room = WaitingRoom::open(&member, Content::Nothing).unwrap();
        assert_eq!(ask(&sequencer, &room, &options), Empty);
    }

    #[test]
    fn cluster_is_created_only_if_all_others_say_they_are_empty() {
        let answers = [InCluster, Empty, HasData, Unclear("is not running".to_owned())];
        for (own, first) in
            [Content::Nothing, Content::Standalone].into_iter().flat_map(|own| [(own, None), (own, Some("a"))])
        {
            for pair in answers.iter().flat_map(|one| answers.iter().map(move |other| [one.clone(), other.clone()])) {
                let expected = match pair {
                    [InCluster, _] | [_, InCluster] => Some(Step::Join),
                    [Empty, Empty] if own == Content::Standalone || first.is_none() => Some(Step::Create),
                    _ => None,
                };
                let named = pair.iter().map(|answer| ("b".to_owned(), answer.clone()));
                assert_eq!(choose(own, first, named).ok(), expected, "{own:?} {first:?} {pair:?}");
            }
        }
    }
}
