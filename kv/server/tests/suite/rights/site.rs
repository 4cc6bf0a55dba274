//! A table server with a token of each kind and a few tables, and a consumer that sends single requests.

use std::cell::Cell;

use seriatim_core::feed::{FeedReply, FeedRequest, HolderInfo};
use seriatim_kv::store::partitions::Query;
use seriatim_kv::testing::{Intercepted, Interceptor, PartitionCall};
use seriatim_kv::{Coordinator, MemoryStore, StoreError};
use seriatim_net::{Authenticator, Embedded, ServerOptions, Tokens};
use seriatim_tables::{RightsCheck, TableLimits, TableServer};
use seriatim_wire::tables::replies::{Commit, Followed, Reply};
use seriatim_wire::tables::{Call, Failure, Follow, FollowAction, Write};
use seriatim_wire::{Hello, Role};

use crate::support::{Peer, Served, logged, options, sequencer};

/// The names of the tokens, which are also the tokens themselves.
pub const TOKENS: [&str; 5] = ["admin", "client", "reader", "shop", "mailer"];
/// The store fails to read this key, with an error that quotes [`SECRET`].
pub const DAMAGED_KEY: &str = "damaged";
/// A text that a limited token must never get.
pub const SECRET: &str = "secret";

/// The tokens, of which `shop` has these rights.
pub fn tokens(shop: &str) -> Tokens {
    let limited = |name: &str, rights: &str| {
        format!("{} {rights}", Tokens::line(Role::Client, name, name).replacen("client", "limited", 1))
    };
    let lines = [
        Tokens::line(Role::Admin, "admin", "admin"),
        Tokens::line(Role::Client, "client", "client"),
        limited("reader", "read=*"),
        limited("shop", shop),
        limited("mailer", "insert=sent topics=mail consumers=mailer"),
    ];
    Tokens::read(&lines.join("\n")).unwrap()
}

struct Damage;

impl Interceptor for Damage {
    fn intercept_partitions<T>(
        &self,
        call: PartitionCall<'_>,
        forward: impl FnOnce() -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        if let PartitionCall::Read([read, ..]) = call
            && let Query::Row { row, .. } = &read.query
            && String::from_utf8_lossy(row).contains(DAMAGED_KEY)
        {
            return Err(StoreError::Corrupt { what: SECRET, bytes: Vec::new() });
        }
        forward()
    }
}

pub struct Site {
    pub served: Served,
    pub gate: Authenticator,
    #[cfg(feature = "admin")]
    pub admin_port: AdminPort,
    sequencer: Embedded,
    sessions: Cell<u64>,
}

/// The HTTP port of a server.
#[cfg(feature = "admin")]
pub struct AdminPort {
    pub address: std::net::SocketAddr,
    _thread: seriatim_net::AdminThread,
}

#[cfg(feature = "admin")]
impl AdminPort {
    fn of(server: &TableServer, options: &ServerOptions) -> AdminPort {
        let about = seriatim_net::table_admin::About {
            revision: "test",
            address: server.address(),
            database: server.database_id(),
            storage: "memory".to_owned(),
            durable: false,
        };
        let reporter = server.observe(about, options, None, Default::default()).unwrap();
        let port = seriatim_net::Admin::listen(([127, 0, 0, 1], 0).into(), false).unwrap();
        AdminPort { address: port.address(), _thread: port.serve_tables(reporter).unwrap() }
    }
}

/// A connection with one of the tokens.
pub struct Caller<'s> {
    pub site: &'s Site,
    pub peer: Peer,
    /// A key that no other caller uses.
    pub own_key: String,
    pub token: String,
}

impl<'s> Caller<'s> {
    /// Another connection with the same token.
    pub fn again(&self) -> Caller<'s> {
        self.site.caller(&self.token)
    }
}

impl Site {
    pub fn start(skipped_check: Option<RightsCheck>) -> Site {
        let gate = Authenticator::new(tokens("write=shop.* read=prices emit=mail consumers=shop-*"));
        let options = ServerOptions { gate: Some(gate.clone()), ..options() };
        let mut limits = TableLimits::default();
        limits.skipped_check = skipped_check;
        let sequencer = sequencer();
        let db = logged(Intercepted::<_, Damage>::new(MemoryStore::new(), Damage), sequencer.clone());
        let server = TableServer::start(db.clone(), &options, limits).unwrap();
        let site = Site {
            #[cfg(feature = "admin")]
            admin_port: AdminPort::of(&server, &options),
            served: Served::run(server, db),
            gate,
            sequencer,
            sessions: Cell::new(0),
        };
        let puts = ["users", "prices", "shop.carts"].map(|table| Write::Put(table, b"k", b"v"));
        let adds = ["views", "shop.stock"].map(|table| Write::Add(table, b"k", 1));
        site.caller("admin").peer.write(&[&puts[..], &adds[..]].concat()).unwrap();
        site
    }

    pub fn caller(&self, token: &str) -> Caller<'_> {
        let session = self.sessions.get() + 1;
        self.sessions.set(session);
        let hello = Hello { credentials: token.as_bytes(), label: SECRET, ..Hello::new(session) };
        Caller {
            site: self,
            peer: self.served.greet(hello).unwrap(),
            own_key: format!("key-{session}"),
            token: token.to_owned(),
        }
    }

    /// The stores and consumers of the feed.
    pub fn holders(&self) -> Vec<HolderInfo> {
        match Coordinator::feed(&self.sequencer, FeedRequest::List(None)) {
            Ok(FeedReply::Feeds(mut feeds)) => feeds.remove(0).holders,
            other => panic!("{other:?}"),
        }
    }
}

/// A commit that a poll has returned.
#[derive(Debug)]
pub struct Shown {
    pub position: String,
    /// The table or topic of each write.
    pub names: Vec<String>,
}

/// What a client keeps of a follower. Nothing ties it to a connection or a token.
pub struct Consumer {
    pub holder: String,
    pub position: String,
    cursor: Vec<u8>,
}

impl Consumer {
    pub fn open(peer: &mut Peer, holder: &str) -> Consumer {
        let mut consumer = Consumer { holder: holder.to_owned(), position: String::new(), cursor: Vec::new() };
        consumer.ask(peer, FollowAction::Open("")).unwrap();
        consumer
    }

    pub fn call<'a>(&'a self, action: FollowAction<'a>) -> Call<'a> {
        Call::Follow(Follow::new(&self.holder, &self.cursor, action))
    }

    pub fn ask(&mut self, peer: &mut Peer, action: FollowAction<'_>) -> Result<Vec<Shown>, Failure> {
        let call = self.call(action);
        peer.send(&call);
        let body = peer.receive().unwrap();
        let Ok(Reply::Follow(cursor, result)) = Reply::decode(&call, &body) else { panic!("no reply to {call:?}") };
        let (position, followed) = result?;
        self.cursor = cursor.to_vec();
        self.position = position.to_owned();
        let Followed::Commits(commits) = followed else { return Ok(Vec::new()) };
        Ok(commits.into_iter().map(shown).collect())
    }
}

fn shown(commit: Commit<'_>) -> Shown {
    let name = |write: &Write<'_>| match write {
        Write::Emit(topic, _) => (*topic).to_owned(),
        change => change.table().unwrap().to_owned(),
    };
    Shown { names: commit.writes.iter().map(name).collect(), position: commit.position }
}
