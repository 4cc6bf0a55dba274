//! Makes what a statement has read durable, on the primary and on all its standbys.
//!
//! A message that is logged after the read lies behind every commit that the read saw. Its own commit syncs the primary, and each
//! standby reports how far it has synced. Positions of different servers are unrelated, and a pooler may switch servers between two
//! transactions, so every look at the standbys also checks the server's start time.
//!
//! | a client of the log | is known by | counts |
//! |---|---|---|
//! | a standby | a position of replay | as a replica |
//! | an archiver that claims to replay, as WAL-G does | positions that stay at the start of a segment | not at all |
//! | a backup, `pg_receivewal`, a logical subscriber | no position of replay, or a connection to a database | not at all |
//! | those of the last two rows that are synchronous | `sync_state` | together as one replica |
//!
//! With `synchronous_standby_names`, the server's own commits are durable only on that many clients, and its disk may be disposable.
//! So the write is confirmed only once they have it too.
//!
//! A standby never makes the wait fail. One that the role cannot see counts as one that has not confirmed.

use std::collections::HashSet;
use std::thread;
use std::time::{Duration, Instant, SystemTime};

use tokio_postgres::Row;
use tokio_postgres::types::Type;

use super::session::{Parameters, Session, first};
use crate::store::connections::{Failure, Fault, Request};
use crate::store::partitions::replicas::{Counts, Links, PAUSE_MAX, Tally, lagging};
use crate::store::partitions::{Unconfirmable, Wait};

/// After a switch of segments, an idle standby looks like an archiver until it reports the write. It has this long for that.
const START_OF_SEGMENT_WAIT: Duration = Duration::from_millis(250);

/// The commit does not wait for a synchronous standby, since an absent one would make it time out. The count is an upper bound
/// of the replicas' connections.
const MARK: &str = "SELECT pg_logical_emit_message(true, 'seriatim', ''::text)::text, pg_postmaster_start_time(),
        current_setting('transaction_read_only') = 'on',
        count(*) FILTER (WHERE replay_lsn IS NOT NULL AND datid IS NULL OR sync_state IN ('sync', 'quorum')),
        set_config('synchronous_commit', 'local', true)
    FROM pg_stat_replication JOIN pg_stat_activity USING (pid)";
const SERVER: &str =
    "SELECT pg_postmaster_start_time(), quote_ident(current_user), current_setting('synchronous_standby_names')";
/// A role without the right sees the name of every sender's client, but none of its state.
const SENDERS: &str = "SELECT coalesce(sender.application_name, '') AS name, host(sender.client_addr) AS address,
        datid IS NULL AS is_physical, sender.state IS NULL AS is_hidden, replay_lsn IS NOT NULL AS replays,
        (write_lsn = replay_lsn AND (replay_lsn - '0/0') % pg_size_bytes(current_setting('wal_segment_size')) = 0) IS TRUE
            AS is_at_start_of_segment,
        (sync_state IN ('sync', 'quorum')) IS TRUE AS is_synchronous, (flush_lsn >= $1::text::pg_lsn) IS TRUE AS has_synced
    FROM pg_stat_replication AS sender JOIN pg_stat_activity USING (pid)";

/// What a client of the log is.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Standby,
    /// An archiver, or a standby that has received nothing since a switch of segments.
    AtStartOfSegment,
    /// It may be a standby, but the role cannot see that.
    Hidden,
    Other,
}

/// A connection that streams the log.
struct Sender {
    /// The client's name and address.
    name: String,
    kind: Kind,
    is_synchronous: bool,
    has_synced: bool,
}

impl Sender {
    fn of(line: &Row) -> Result<Sender, Failure> {
        let (name, address): (&str, Option<&str>) = (line.try_get("name")?, line.try_get("address")?);
        let is = |column: &str| line.try_get::<_, bool>(column);
        let kind = if !is("is_physical")? {
            Kind::Other
        } else if is("is_hidden")? {
            if matches!(name, "pg_basebackup" | "pg_receivewal") { Kind::Other } else { Kind::Hidden }
        } else if !is("replays")? {
            Kind::Other
        } else if is("is_at_start_of_segment")? && name != "walreceiver" {
            Kind::AtStartOfSegment
        } else {
            Kind::Standby
        };
        let name = address.map_or_else(|| name.to_owned(), |address| format!("{name} at {address}"));
        Ok(Sender { name, kind, is_synchronous: is("is_synchronous")?, has_synced: is("has_synced")? })
    }
}

/// The primary at one moment after the write.
struct Look {
    started: SystemTime,
    role: String,
    /// The number of clients that a commit waits for.
    quorum: usize,
    senders: Vec<Sender>,
    /// Whether the role is denied the state of some sender.
    lacks_right: bool,
}

/// The number of clients that a value of `synchronous_standby_names` asks for.
fn quorum_of(names: &str) -> usize {
    let number = names.split_once('(').and_then(|(method, _)| method.split_whitespace().last()?.parse().ok());
    number.unwrap_or(usize::from(!names.trim().is_empty()))
}

impl Look {
    fn of(session: &mut Session, position: &str) -> Result<Look, Failure> {
        let results = session.query_all(Request::Read, &[(SERVER, &[]), (SENDERS, &[(&position, Type::TEXT)])])?;
        let (server, senders) = (first(&results[0])?, &results[1]);
        Ok(Look {
            started: server.try_get(0)?,
            role: server.try_get(1)?,
            quorum: quorum_of(server.try_get(2)?),
            senders: senders.iter().map(Sender::of).collect::<Result<_, _>>()?,
            lacks_right: senders.iter().any(|line| matches!(line.try_get("is_hidden"), Ok(true))),
        })
    }

    fn of_kind(&self, kind: Kind) -> impl Iterator<Item = &Sender> {
        self.senders.iter().filter(move |sender| sender.kind == kind)
    }

    /// Why no wait can prove that all standbys have a write.
    fn obstacle(&self) -> Option<String> {
        let matters = self.quorum > 0 || self.of_kind(Kind::Hidden).next().is_some();
        (self.lacks_right && matters).then(|| {
            format!("the role cannot see how far the standbys are: run GRANT pg_read_all_stats TO {}", self.role)
        })
    }

    fn has_quorum(&self) -> bool {
        self.senders.iter().filter(|sender| sender.is_synchronous && sender.has_synced).count() >= self.quorum
    }

    /// The replicas' connections, and the number that have synced the write.
    fn replicas(&self) -> (Links, u32) {
        let names: HashSet<_> = self.of_kind(Kind::Standby).map(|standby| &standby.name).collect();
        let has_receiver = self.senders.iter().any(|it| it.is_synchronous && it.kind != Kind::Standby);
        let receivers = u32::from(has_receiver);
        let links = Links {
            open: self.of_kind(Kind::Standby).count() as u32 + receivers,
            names: names.len() as u32 + receivers,
        };
        let synced = self.of_kind(Kind::Standby).filter(|standby| standby.has_synced).count() as u32;
        (links, synced + u32::from(has_receiver && self.has_quorum()))
    }

    fn counts(&self, tally: &Tally) -> Counts {
        let behind = self.of_kind(Kind::Standby).filter(|standby| !standby.has_synced);
        let counts = tally.counts().explained_by(|| lagging(&Vec::from_iter(behind.map(|standby| &*standby.name))));
        if self.has_quorum() {
            return counts;
        }
        let why = "too few of the servers in synchronous_standby_names have synced the write: start them, or change that setting";
        counts.lacking(Some(why.into()))
    }
}

/// Fails unless the role can see the standbys.
pub(super) fn check(session: &mut Session) -> Result<(), Failure> {
    Look::of(session, "0/0")?.obstacle().map_or(Ok(()), |why| Err(Failure::new(Fault::Refused, Unconfirmable(why))))
}

/// Runs `read`, and waits for at most `wait` for all standbys, which are at least `expected`. Returns its result, and their counts.
pub(super) fn run(
    session: &mut Session,
    read: (&str, &Parameters<'_>),
    expected: u32,
    wait: Wait<'_>,
) -> Result<(Vec<Row>, Counts), Failure> {
    let mut results = session.query_all(Request::Remove, &[read, (MARK, &[])])?;
    let (lines, mark) = (results.remove(0), first(&results[0])?);
    // The server logs a message even then.
    if mark.try_get(2)? {
        return Err(Failure::unavailable("the database is read-only"));
    }
    let mut tally = Tally::new(mark.try_get::<_, i64>(3)? as u32);
    let (began, mut pause) = (Instant::now(), Duration::from_millis(1));
    loop {
        let now = Look::of(session, mark.try_get(0)?)?;
        if now.started != mark.try_get::<_, SystemTime>(1)? {
            return Err(Failure::new(Fault::Lost, "another server has taken over since the write"));
        } else if let why @ Some(_) = now.obstacle() {
            return Ok((lines, Counts::default().lacking(why)));
        }
        let is_undecided =
            now.of_kind(Kind::AtStartOfSegment).next().is_some() && began.elapsed() < START_OF_SEGMENT_WAIT;
        let is_over = began.elapsed() >= wait();
        if !is_undecided || is_over {
            let (links, acknowledged) = now.replicas();
            tally.note(links, acknowledged);
            if is_over || tally.awaited(expected).is_none() && now.has_quorum() {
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
