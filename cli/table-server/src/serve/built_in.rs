//! The built-in sequencer of a table server with `--stores`: a server like that of `serve`, on a thread of this
//! process. It runs alone, or as a member of a cluster. The tables reach it, or the cluster's leader, as a client.
//!
//! **Access.** A client of a sequencer can read and write every table. With `--tokens`, the sequencer's port therefore
//! accepts only the admin tokens, and the token with which the tables connect. In a cluster that token is derived from
//! the cluster's secret, so that each member can compute it. A sequencer that runs alone gets a random token.

use std::error::Error;
use std::net::{Ipv4Addr, SocketAddr};

use seriatim_client::{Client, ClientOptions};
use seriatim_console::open_files::{OTHER_FILES, connections_beside};
use seriatim_console::target::describe;
use seriatim_console::token::random_token;
use seriatim_kv::Db;
use seriatim_net::table_admin::Sequencer;
use seriatim_net::{Authenticator, ClusterStart, Embedded, Options, Server, ServerOptions, StartError, Tokens};
use seriatim_server::serve::listen_address::ListenAddress;
use seriatim_server::serve::membership::Joining;
use seriatim_server::serve::reload::Reload;
use seriatim_server::serve::trust::{ExposedPort, PortName, Trusted};
use seriatim_server::serve::warnings::may_have_log;
use seriatim_wire::{MemberRole, Role};

use super::flags::TableServerArgs;
use super::founding::{Candidate, STORES_WITHOUT_LOG, Step, create_cluster, holds_database};
use super::lifecycle::Lifecycle;
use super::log_directory::{Content, LogDirectory};
use super::member_list::{ListedMember, MemberList, OwnMarks, SEQUENCER_PORT};
use super::waiting::Waiting;
use crate::stores::Stores;
use seriatim_backup::paths::log_in;

/// The flags that choose the sequencer's TCP addresses.
const ADDRESS_FLAGS: &str = "--members, --sequencer-listen, --peers or --tephra";

/// The way out if an embedded database's rows are not all in the stores.
const NOT_MOVED: &str = "the data directory holds an embedded database: if its rows have not all moved yet, serve it \
    without --stores, and run `seriatim tables move-to-stores` to its end";

/// A built-in sequencer whose settings are checked.
pub struct BuiltIn<'a> {
    args: &'a TableServerArgs,
    log: LogDirectory,
    options: ServerOptions,
    client_options: ClientOptions,
    listed: Option<Listed<'a>>,
    /// Whether the server is a member of a cluster, or is to become one.
    pub is_member: bool,
}

/// The value of `--members`, and this server's entry in it.
#[derive(Clone, Copy)]
struct Listed<'a> {
    members: &'a MemberList,
    own: &'a ListedMember,
}

/// A built-in sequencer that runs.
pub struct OwnSequencer {
    /// Where its clients connect.
    pub address: SocketAddr,
    /// Its ID in a cluster.
    pub member: Option<u64>,
    /// Where the other members connect.
    pub peers: Option<SocketAddr>,
    /// Where Tephra's clients connect.
    pub tephra: Option<SocketAddr>,
    /// Its metrics and routes, until the table server's admin port takes them.
    pub observed: Option<Sequencer>,
    /// The announcement in ZooKeeper, which lasts until this is dropped.
    _announcement: Box<dyn std::any::Any>,
}

impl<'a> BuiltIn<'a> {
    /// Reads the files of the sequencer and checks its settings, but starts nothing. `tables` are the options of the
    /// tables' port, whose credentials the sequencer shares.
    pub fn read(
        args: &'a TableServerArgs,
        log: LogDirectory,
        tables: &ServerOptions,
        reload: &mut Reload,
    ) -> Result<BuiltIn<'a>, Box<dyn Error>> {
        let member = args.built_in.member();
        let is_member = args.members.is_some() || member.asks_for_cluster() || log.content == Content::Member;
        let given_listen = args.sequencer_listen.as_ref().map(ListenAddress::resolve).transpose()?;
        let marks = OwnMarks {
            host: member.advertise(),
            port: given_listen.map(|address| address.port()),
            listen: given_listen.unwrap_or(tables.listen).ip(),
        };
        let listed = match &args.members {
            Some(members) => Some(Listed { members, own: members.own_entry(&marks)? }),
            None => None,
        };

        let mut options = ServerOptions::new(args.built_in.storage(&log.path));
        // The tokens follow below, once the cluster's secret has been read.
        options.gate = tables.gate.as_ref().map(|_| Authenticator::new(Tokens::none()));
        // Otherwise the sequencer keeps a free port on loopback, which only this process has reason to use.
        let is_reached_by_others = is_member || given_listen.is_some();
        if is_reached_by_others {
            options.identity = tables.identity.clone();
            options.listen = match listed {
                Some(listed) => SocketAddr::new(marks.listen, listed.own.sequencer_port()),
                None => given_listen.unwrap_or((Ipv4Addr::LOCALHOST, SEQUENCER_PORT).into()),
            };
        }
        args.built_in.describe(args.sizes(), args.sequencer_open_max(), &mut options)?;
        options.pipeline.panicked_ms = tables.pipeline.panicked_ms;
        options.limits.connections_max = options.limits.connections_max.min(connections_beside(OTHER_FILES));
        if let Some(listed) = listed {
            listed.describe(args, &mut options)?;
        }
        // A check of the settings does not open the log, which may be a member's.
        let is_unopened = log.content == Content::Nothing && may_have_log(&log_in(&args.data));
        if !is_member && !is_unopened {
            // The tables verify their sequencer's certificate with it.
            args.given.refuse_of_member(if options.identity.is_some() { &["cluster-ca"] } else { &[] })?;
        }

        let mut client_options = member.client_options(args.sequencer.client_options()?.request_timeout)?;
        if !is_reached_by_others {
            client_options.tls = None;
        } else if options.identity.is_some() && client_options.tls.is_none() {
            return Err("the tables connect to their sequencer over TLS: give --cluster-ca the certificate of the \
                        authority that has signed --tls-cert"
                .into());
        }
        let own_token = match &options.peers.options.secret {
            Some(secret) => secret.member_token(),
            None if is_member && options.gate.is_some() && client_options.token.is_none() => {
                return Err("with --tokens, members recognise each other by a secret: give all members the same \
                            --cluster-secret"
                    .into());
            }
            None => random_token()?,
        };
        options.gate = reload.admins_and(Tokens::parse(&Tokens::line(Role::Admin, "member", &own_token))?);
        client_options.token.get_or_insert_with(|| own_token.as_str().into());
        Ok(BuiltIn { args, log, options, client_options, listed, is_member })
    }

    /// The sequencer's ports that other machines could reach without protection.
    pub fn exposed_ports(&self) -> Result<Vec<ExposedPort>, String> {
        let for_clients = self.options.is_exposed().then_some((PortName::Sequencer, self.options.listen));
        Ok(for_clients.into_iter().chain(self.args.built_in.exposed_ports(&self.options)?).collect())
    }

    /// Applies `--trust-network` to the sequencer's ports, and to the token that goes to the other members.
    pub fn trust(&mut self, trusted: &Trusted) -> Result<(), StartError> {
        self.options.trust_network = trusted.ports(PortName::Sequencer);
        self.client_options.trust_network = trusted.has(PortName::Sequencer);
        self.options.check()
    }

    /// Starts the sequencer, and connects to it. A member first waits for its cluster, and then for a leader.
    pub fn start(
        mut self,
        stores: &Stores,
        lifecycle: &Lifecycle,
        waiting: &Waiting,
    ) -> Result<(OwnSequencer, Client), Box<dyn Error>> {
        let settings = &self.args.built_in;
        settings.check_marks(&self.log.path)?;
        let joining = match self.listed {
            Some(listed) => Some(self.join_or_create(listed, stores, waiting)?),
            None => self.follow_flags(stores)?,
        };
        self.log.mark()?;
        let mut server = settings.start(self.args.sizes(), self.options.clone(), ADDRESS_FLAGS)?;
        if self.is_member {
            server.expect_nearby_clients();
        }
        let own = OwnSequencer {
            address: server.address(),
            member: server.member().map(|(id, _)| id),
            peers: server.member().map(|(_, peers)| peers),
            tephra: server.tephra_address(),
            observed: Some(Sequencer::of_server(&server)),
            _announcement: Box::new(settings.announce(&server)?),
        };
        let addresses = self.addresses(&server);
        // A server of another cluster at one of the addresses must not be taken for a member.
        let options =
            ClientOptions { store: Some(server.store()), attempts_max: u32::MAX, ..self.new_client_options() };
        joining.map_or(Ok(()), |joining| joining.start(&server))?;
        lifecycle.run_sequencer(server.stop_handle(), server.counts(), settings.runner(server))?;

        let connect = || Client::connect(addresses.as_str(), options.clone());
        let client = match self.is_member {
            true => {
                let client = waiting.until(|| connect().map_err(|error| describe(&error)));
                waiting.until(|| self.check_cluster(&client));
                client
            }
            false => connect().map_err(|error| describe(&error))?,
        };
        Ok((own, client))
    }

    /// Options for one more client, with a session of its own.
    fn new_client_options(&self) -> ClientOptions {
        ClientOptions { session: ClientOptions::default().session, ..self.client_options.clone() }
    }

    /// The addresses at which the tables look for the leader.
    fn addresses(&self, server: &Server) -> String {
        if let Some(listed) = self.listed {
            return listed.members.sequencer_addresses();
        }
        let member = self.args.built_in.member();
        let own = match member.advertise().filter(|_| self.is_member) {
            Some(host) => format!("{host}:{}", server.address().port()),
            None => server.address().to_string(),
        };
        member.addresses_to_join().map_or(own.clone(), |others| format!("{own},{others}"))
    }

    /// Prepares the start of a server with `--members`.
    fn join_or_create(
        &mut self,
        Listed { members, own }: Listed<'_>,
        stores: &Stores,
        waiting: &Waiting,
    ) -> Result<Joining, Box<dyn Error>> {
        let joining = self.args.built_in.member().joining(&members.sequencer_addresses(), self.new_client_options());
        let mut joining = joining.listed_as(&own.host);
        let is_restart = self.log.content == Content::Member;
        if !is_restart {
            let client_options = self.new_client_options();
            let (log, options, backup) = (&self.log, &self.options, &self.args.backup);
            let candidate = Candidate { members, own, log, stores, backup, options, client_options };
            if candidate.decide(waiting)? == Step::Create {
                self.check_stores_fit(stores)?;
                self.log.mark()?;
                create_cluster(&self.options)?;
                return Ok(joining);
            }
        }
        joining.find_cluster(&mut self.options, is_restart)?;
        if self.log.sequencer.zip(self.options.pipeline.log.store).is_some_and(|(own, found)| own != found) {
            return Err(format!(
                "{} holds another database than the cluster that runs on the listed members: if this directory is the \
                 right one, as after a restore, stop the other members and move their data directories aside; \
                 otherwise move this directory aside",
                self.args.data.display()
            )
            .into());
        }
        Ok(joining)
    }

    /// Prepares the start of a server with `--join`, with `--cluster-init`, or with neither.
    fn follow_flags(&mut self, stores: &Stores) -> Result<Option<Joining>, Box<dyn Error>> {
        let member = self.args.built_in.member();
        let Some(addresses) = member.addresses_to_join() else {
            return self.check_stores_fit(stores).map(|()| None);
        };
        let mut joining = member.joining(addresses, self.new_client_options());
        joining.find_cluster(&mut self.options, self.log.content != Content::Nothing)?;
        Ok(Some(joining))
    }

    /// Refuses stores that do not belong to the directory, before the start changes either.
    fn check_stores_fit(&self, stores: &Stores) -> Result<(), Box<dyn Error>> {
        let is_about_to_found = self.is_member && self.log.content == Content::Standalone;
        match self.log.content {
            Content::Nothing if holds_database(stores)? => return Err(STORES_WITHOUT_LOG.into()),
            Content::Nothing => self.args.backup.check_new_database()?,
            Content::Standalone if self.log.was_embedded && !holds_database(stores)? => {
                let if_wiped = "If the stores were wiped since, serve it that way, and run `seriatim tables rebuild`";
                return Err(format!("the stores are empty, and {NOT_MOVED}. {if_wiped}").into());
            }
            _ => {}
        }
        if is_about_to_found {
            // An embedded database can never open a member's log again, so no row may be left in its store.
            let options = Options { cluster: None, read_only_history: true, ..self.options.pipeline.clone() };
            let db = Db::sharded(stores.connect()?, Embedded::open(&self.log.path, &options)?);
            match db.examine() {
                Err(error) if self.log.was_embedded && error.mismatch().is_some() => {
                    return Err(format!("{error}; but {NOT_MOVED}").into());
                }
                examined => drop(examined?),
            }
        }
        Ok(())
    }

    /// Fails while the cluster cannot serve the tables.
    fn check_cluster(&self, client: &Client) -> Result<(), String> {
        // Only a leader that is in contact with a majority answers.
        if let Err(error) = client.snapshot() {
            return Err(format!("no leader answers ({}): start a majority of the members", describe(&error)));
        }
        let Some(listed) = self.listed else { return Ok(()) };
        // A cluster begins with one voter, whose commits would be on one disk only. That voter may also restart before
        // the others have joined.
        let members = client.members().map_err(|error| describe(&error))?;
        let voters = members.lines.iter().filter(|line| line.role == MemberRole::Voter).count();
        match voters < listed.members.majority() {
            true => {
                Err("most of the listed members have not joined the cluster yet: start them, and see their logs if \
                         this lasts; to serve without them, take them out of --members"
                    .to_owned())
            }
            false => Ok(()),
        }
    }
}

impl Listed<'_> {
    /// Gives the options the addresses of this server's entry.
    fn describe(self, args: &TableServerArgs, options: &mut ServerOptions) -> Result<(), Box<dyn Error>> {
        let peer_port = self.own.peer_port();
        if !args.given.has("peers") {
            options.peers.listen = SocketAddr::new(options.listen.ip(), peer_port);
        } else if options.peers.listen.port() != peer_port {
            return Err(format!("the other members expect this one at port {peer_port}: give --peers that port").into());
        }
        if let Some(cluster) = &mut options.pipeline.cluster {
            cluster.birth = ClusterStart::Joiner;
            cluster.clients = self.own.sequencer_address();
            cluster.peers = self.own.peer_address();
        }
        Ok(())
    }
}
