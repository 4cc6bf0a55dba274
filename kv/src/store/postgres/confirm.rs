//! Makes what a statement has read durable, on the primary and on all its standbys.
//!
//! A message that is logged after the read lies behind every commit that the read saw. Its own commit syncs the primary, and each
//! standby reports how far it has synced. Positions of different servers are unrelated, and a pooler may switch servers between two
//! transactions, so every look at the standbys also checks the server's start time.

use std::thread;
use std::time::{Duration, Instant, SystemTime};

use tokio_postgres::Row;
use tokio_postgres::types::Type;

use super::session::{Parameters, Session};
use crate::store::connections::{Failure, Fault, Request};
use crate::store::partitions::replicas::{Links, PAUSE_MAX, Tally};
use crate::store::partitions::{Unconfirmable, Wait};

/// Only a standby replays: backups and `pg_receivewal` do not, and a logical subscriber is connected to a database.
macro_rules! from_senders {
    () => {
        " FROM pg_stat_replication AS sender JOIN pg_stat_activity USING (pid) WHERE datid IS NULL"
    };
}

/// The commit does not wait for a synchronous standby, since an absent one would make it time out.
const MARK: &str = concat!(
    "SELECT pg_logical_emit_message(true, 'seriatim', ''::text)::text, pg_postmaster_start_time(),
        current_setting('transaction_read_only') = 'on', count(replay_lsn), set_config('synchronous_commit', 'local', true)",
    from_senders!()
);
/// A role without the right sees every sender, but none of its state.
const STANDBYS: &str = concat!(
    "SELECT count(replay_lsn), count(replay_lsn) FILTER (WHERE flush_lsn >= $1::text::pg_lsn),
        count(*) > count(sender.state), quote_ident(current_user), pg_postmaster_start_time(),
        count(DISTINCT (sender.client_addr, sender.application_name)) FILTER (WHERE replay_lsn IS NOT NULL)",
    from_senders!()
);

fn count(line: &Row, at: usize) -> Result<u32, Failure> {
    Ok(line.try_get::<_, i64>(at)? as u32)
}

/// The standbys' connections, the number that have synced up to `position`, and the server's start time.
fn standbys(session: &mut Session, position: &str) -> Result<(Links, u32, SystemTime), Failure> {
    let lines = session.query(Request::Read, STANDBYS, &[(&position, Type::TEXT)], None)?;
    let line = super::session::first(&lines)?;
    if line.try_get(2)? {
        let role: &str = line.try_get(3)?;
        let why = format!("the role cannot see how far the standbys are: run GRANT pg_read_all_stats TO {role}");
        return Err(Failure::new(Fault::Refused, Unconfirmable(why)));
    }
    Ok((Links { open: count(line, 0)?, names: count(line, 5)? }, count(line, 1)?, line.try_get(4)?))
}

/// Fails unless the role can see the standbys.
pub(super) fn check(session: &mut Session) -> Result<(), Failure> {
    standbys(session, "0/0").map(drop)
}

/// Runs `read`, and waits for at most `wait` for all standbys, which are at least `expected`. Returns its result, the number of
/// standbys that the primary has, and the number that have confirmed.
pub(super) fn run(
    session: &mut Session,
    read: (&str, &Parameters<'_>),
    expected: u32,
    wait: Wait<'_>,
) -> Result<(Vec<Row>, u32, u32), Failure> {
    let mut results = session.query_all(Request::Remove, &[read, (MARK, &[])])?;
    let (lines, mark) = (results.remove(0), super::session::first(&results[0])?);
    // The server logs a message even then.
    if mark.try_get(2)? {
        return Err(Failure::unavailable("the database is read-only"));
    }
    let (began, mut pause, mut tally) = (Instant::now(), Duration::from_millis(1), Tally::new(count(mark, 3)?));
    loop {
        let (links, acknowledged, started) = standbys(session, mark.try_get(0)?)?;
        if started != mark.try_get::<_, SystemTime>(1)? {
            return Err(Failure::new(Fault::Lost, "another server has taken over since the write"));
        }
        tally.note(links, acknowledged);
        if tally.awaited(expected).is_none() || began.elapsed() >= wait() {
            let (replicas, confirmed) = tally.counts();
            return Ok((lines, replicas, confirmed));
        }
        thread::sleep(pause.min(wait().saturating_sub(began.elapsed())));
        pause = PAUSE_MAX.min(2 * pause);
    }
}
