//! Waits until everything that a statement has read is durable, on the primary and on all its standbys. A
//! database writes to its partitions without waiting for syncs, and afterwards proves in this way that their headers
//! are durable.
//!
//! After the read, the same transaction writes an empty message to the write-ahead log. That message lies behind every
//! commit that the read saw. Its own commit syncs the primary, and each standby reports how far it has synced, so the
//! standbys are polled until they have passed the message. Log positions of different servers are unrelated, and a
//! connection pooler may switch servers between two transactions, so the wait fails if a poll finds another start time
//! of the server.
//!
//! Not every client that streams the log is a standby:
//!
//! | client | is recognised by | counts |
//! |---|---|---|
//! | a standby | a replay position | as a replica |
//! | an archiver that claims to replay, as WAL-G does | positions that stay at the start of a segment | not at all |
//! | a backup or `pg_receivewal` | no replay position | not at all |
//! | a logical subscriber | a connection to a database | not at all |
//! | the synchronous clients among those that are no standbys | `sync_state` | together as one replica |
//!
//! If `synchronous_standby_names` is set, the server's own commits count as durable only once the number of clients in
//! that setting have them, and the server's disk may be disposable. So the message counts as durable only once that
//! many synchronous clients have it too.
//!
//! A standby never makes the wait fail. If the role may not see a standby's state, that standby counts as one that has
//! not synced the message.

use std::collections::HashSet;
use std::thread;
use std::time::{Duration, Instant, SystemTime};

use tokio_postgres::Row;
use tokio_postgres::types::Type;

use super::session::{Parameters, Session, first};
use crate::connections::{Failure, Fault, Request};
use crate::partitions::replicas::{Counts, Links, PAUSE_MAX, Tally, lagging};
use crate::partitions::{Unconfirmable, Wait};

/// The time for which the wait for standbys goes on, to learn whether a client at the start of a log segment is a
/// standby. After the log has switched segments, an idle standby looks like an archiver until it reports the next
/// write. A client that is still at the start of the segment after this time is taken for an archiver.
const START_OF_SEGMENT_WAIT: Duration = Duration::from_millis(250);

/// Writes an empty message to the write-ahead log. The columns are the message's position in the log, the server's
/// start time, whether the database is read-only, and an upper bound of the number of replicas' connections.
///
/// The statement also lets its commit wait only for the local sync, because an absent synchronous standby would make
/// the commit time out.
const MARK: &str = "SELECT pg_logical_emit_message(true, 'seriatim', ''::text)::text, pg_postmaster_start_time(),
        current_setting('transaction_read_only') = 'on',
        count(*) FILTER (WHERE replay_lsn IS NOT NULL AND datid IS NULL OR sync_state IN ('sync', 'quorum')),
        set_config('synchronous_commit', 'local', true)
    FROM pg_stat_replication JOIN pg_stat_activity USING (pid)";
const SERVER: &str =
    "SELECT pg_postmaster_start_time(), quote_ident(current_user), current_setting('synchronous_standby_names')";
/// Selects one line for each client that streams the write-ahead log, and whether that client has synced up to the
/// position `$1`. A role without `pg_read_all_stats` sees each client's name, but not its state; `is_hidden` is true
/// then.
const SENDERS: &str = "SELECT coalesce(sender.application_name, '') AS name, host(sender.client_addr) AS address,
        datid IS NULL AS is_physical, sender.state IS NULL AS is_hidden, replay_lsn IS NOT NULL AS replays,
        (write_lsn = replay_lsn AND (replay_lsn - '0/0') % pg_size_bytes(current_setting('wal_segment_size')) = 0) \
            IS TRUE
            AS is_at_start_of_segment,
        (sync_state IN ('sync', 'quorum')) IS TRUE AS is_synchronous, (flush_lsn >= $1::text::pg_lsn) \
            IS TRUE AS has_synced
    FROM pg_stat_replication AS sender JOIN pg_stat_activity USING (pid)";

/// The kind of a client that streams the write-ahead log.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ClientKind {
    Standby,
    /// The client reports a position at the start of a log segment. It is either an archiver, or a standby that has
    /// received nothing since the log switched segments.
    AtStartOfSegment,
    /// The client may be a standby, but the store's role lacks the right to see its state.
    Hidden,
    /// The client is no standby. It is a backup, `pg_receivewal` or a logical subscriber.
    Other,
}

/// A connection on which the primary streams its write-ahead log to a client.
struct Sender {
    /// The client's application name, followed by its network address if that is known.
    name: String,
    kind: ClientKind,
    is_synchronous: bool,
    /// Whether the client has synced the log up to the write that the caller waits for.
    has_synced: bool,
}

impl Sender {
    fn of(line: &Row) -> Result<Sender, Failure> {
        let name: &str = line.try_get("name")?;
        let address: Option<&str> = line.try_get("address")?;
        let is = |column: &str| line.try_get::<_, bool>(column);
        let kind = if !is("is_physical")? {
            ClientKind::Other
        } else if is("is_hidden")? {
            if matches!(name, "pg_basebackup" | "pg_receivewal") { ClientKind::Other } else { ClientKind::Hidden }
        } else if !is("replays")? {
            ClientKind::Other
        } else if is("is_at_start_of_segment")? && name != "walreceiver" {
            ClientKind::AtStartOfSegment
        } else {
            ClientKind::Standby
        };
        let name = address.map_or_else(|| name.to_owned(), |address| format!("{name} at {address}"));
        Ok(Sender { name, kind, is_synchronous: is("is_synchronous")?, has_synced: is("has_synced")? })
    }
}

/// The state of the primary and of the clients that stream its log, as one poll has found it.
struct PrimaryState {
    /// The time at which the server started. A change shows that another server, or a restarted server, has answered.
    started: SystemTime,
    role: String,
    /// The number of synchronous clients that an ordinary commit waits for, by the setting `synchronous_standby_names`.
    quorum: usize,
    senders: Vec<Sender>,
    /// Whether the store's role lacks the right to see the state of at least one client.
    lacks_right: bool,
}

/// The number of clients that a value of `synchronous_standby_names` asks for.
fn quorum_of(names: &str) -> usize {
    let number = names.split_once('(').and_then(|(method, _)| method.split_whitespace().last()?.parse().ok());
    number.unwrap_or(usize::from(!names.trim().is_empty()))
}

/// The replicas' connections to the primary at one poll, and their progress.
struct Replicas {
    links: Links,
    /// The number of these connections that have synced the write that the caller waits for.
    synced: u32,
}

impl PrimaryState {
    /// Polls the primary. `position` is the place in the write-ahead log that the clients have to reach.
    fn of(session: &mut Session, position: &str) -> Result<PrimaryState, Failure> {
        let results = session.query_all(Request::Read, &[(SERVER, &[]), (SENDERS, &[(&position, Type::TEXT)])])?;
        let server = first(&results[0])?;
        let senders = &results[1];
        Ok(PrimaryState {
            started: server.try_get(0)?,
            role: server.try_get(1)?,
            quorum: quorum_of(server.try_get(2)?),
            senders: senders.iter().map(Sender::of).collect::<Result<_, _>>()?,
            lacks_right: senders.iter().any(|line| matches!(line.try_get("is_hidden"), Ok(true))),
        })
    }

    fn of_kind(&self, kind: ClientKind) -> impl Iterator<Item = &Sender> {
        self.senders.iter().filter(move |sender| sender.kind == kind)
    }

    /// Returns advice for the operator if the role cannot see the progress of clients that matter. No wait could then
    /// prove that all standbys have a write.
    fn obstacle(&self) -> Option<String> {
        let matters = self.quorum > 0 || self.of_kind(ClientKind::Hidden).next().is_some();
        (self.lacks_right && matters).then(|| {
            format!("the role cannot see how far the standbys are: run GRANT pg_read_all_stats TO {}", self.role)
        })
    }

    fn has_quorum(&self) -> bool {
        self.senders.iter().filter(|sender| sender.is_synchronous && sender.has_synced).count() >= self.quorum
    }

    /// Counts the replicas' connections, and those that have synced the write. All synchronous clients that are no
    /// standbys, such as `pg_receivewal`, count together as one replica, which has synced once the server's quorum has.
    fn replicas(&self) -> Replicas {
        let names: HashSet<_> = self.of_kind(ClientKind::Standby).map(|standby| &standby.name).collect();
        let has_receiver =
            self.senders.iter().any(|sender| sender.is_synchronous && sender.kind != ClientKind::Standby);
        let receivers = u32::from(has_receiver);
        let links = Links {
            open: self.of_kind(ClientKind::Standby).count() as u32 + receivers,
            names: names.len() as u32 + receivers,
        };
        let synced = self.of_kind(ClientKind::Standby).filter(|standby| standby.has_synced).count() as u32;
        Replicas { links, synced: synced + u32::from(has_receiver && self.has_quorum()) }
    }

    /// The final numbers of replicas and of those that have synced the write, with the reason if a replica has not.
    fn counts(&self, tally: &Tally) -> Counts {
        let behind = self.of_kind(ClientKind::Standby).filter(|standby| !standby.has_synced);
        let counts = tally.counts().explained_by(|| lagging(&Vec::from_iter(behind.map(|standby| &*standby.name))));
        if self.has_quorum() {
            return counts;
        }
        let why = "too few of the servers in synchronous_standby_names have synced the write: start them, \
            or change that setting";
        counts.lacking(Some(why.into()))
    }
}

/// Fails if the store's role lacks the right to see how far the standbys are, so that no write could ever be proved
/// durable on them.
pub(super) fn check(session: &mut Session) -> Result<(), Failure> {
    match PrimaryState::of(session, "0/0")?.obstacle() {
        Some(why) => Err(Failure::new(Fault::Refused, Unconfirmable(why))),
        None => Ok(()),
    }
}

/// Runs the statement `read`, and makes what it has read durable on the primary. Then it waits, for at most the time
/// that `wait` returns, until all standbys have synced that too, and at least `expected` of them.
///
/// Returns the statement's result, and the numbers of replicas and of those that have synced in time.
pub(super) fn run(
    session: &mut Session,
    read: (&str, &Parameters<'_>),
    expected: u32,
    wait: Wait<'_>,
) -> Result<(Vec<Row>, Counts), Failure> {
    let mut results = session.query_all(Request::Remove, &[read, (MARK, &[])])?;
    let lines = results.remove(0);
    let mark = first(&results[0])?;
    let position: &str = mark.try_get(0)?;
    let server_started: SystemTime = mark.try_get(1)?;
    let is_read_only: bool = mark.try_get(2)?;
    let connections_before: i64 = mark.try_get(3)?;
    // The server writes the message to its log even in a read-only transaction, so the success of the statement does
    // not show that the database is writable.
    if is_read_only {
        return Err(Failure::unavailable("the database is read-only"));
    }
    let mut tally = Tally::new(connections_before as u32);
    let began = Instant::now();
    let mut pause = Duration::from_millis(1);
    loop {
        let now = PrimaryState::of(session, position)?;
        if now.started != server_started {
            return Err(Failure::new(Fault::Lost, "another server has taken over since the write"));
        }
        if let why @ Some(_) = now.obstacle() {
            return Ok((lines, Counts::default().lacking(why)));
        }
        let is_undecided =
            now.of_kind(ClientKind::AtStartOfSegment).next().is_some() && began.elapsed() < START_OF_SEGMENT_WAIT;
        let is_over = began.elapsed() >= wait();
        if !is_undecided || is_over {
            let replicas = now.replicas();
            tally.note(replicas.links, replicas.synced);
            let is_confirmed = tally.awaited(expected).is_none() && now.has_quorum();
            if is_over || is_confirmed {
                return Ok((lines, now.counts(&tally)));
            }
        }
        thread::sleep(pause.min(wait().saturating_sub(began.elapsed())));
        pause = PAUSE_MAX.min(2 * pause);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quorum_is_read_from_each_form_of_the_setting() {
        for (names, expected) in
            [("", 0), ("a, b", 1), ("*", 1), ("2 (a, b)", 2), ("FIRST 3(a,b,c)", 3), ("any 2 (*)", 2), ("\"a (b)\"", 1)]
        {
            assert_eq!(quorum_of(names), expected, "{names}");
        }
    }
}
