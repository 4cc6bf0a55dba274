//! Upgrades a store from layout 1 to layout 2, within its table.
//!
//! One transaction *fences* the store. It moves the manifest to its new key, and puts [`FENCE`] before each header of
//! layout 1. It holds a lock on the table that excludes all writers, so a step either ends before the fence, or finds a
//! header that it does not match. Every read includes the header, and so fails too.
//!
//! The fence also takes the header's key of every partition that the store lacks, so that no running program can add a
//! partition. A dropped partition keeps such a line as well. The lines stay for good, because a program of an earlier
//! release may still be running after the upgrade.

use tokio_postgres::types::Type;

use super::lines::{FENCE, head};
use super::side::{HEADERS, Side, UNSYNCED};
use super::{Content, STATE_KEYS, leave_room_in_pages, literal};
use crate::connections::Request;
use crate::partitions::convertible::{Convertible, Room, Size};
use crate::partitions::{LATER_FORMAT, Layout, Partition, Partitions, Upgradable, UpgradeStage, require_replicas};
use crate::postgres::session::{Parameters, first};
use crate::postgres::{PostgresStore, confirm};
use crate::socket::TIMEOUT;
use crate::{Store, StoreError};

// The names of the operations, as they appear in the message of a `StoreError`.
const STAGE: &str = "read the stage of its upgrade";
const BEGIN: &str = "begin its upgrade";
const DROP_OLD: &str = "drop a partition of the old layout";
const FINISH: &str = "finish its upgrade";

/// The highest partition that a program may try to add in layout 1.
const PARTITION_MAX: Partition = 1023;

/// Drops the header with the key `$1`, of which only the text `$2` stays, and the first lines with keys from `$3` up to
/// `$4`: at most 4096 lines, with about 16 MiB. Changes nothing unless the store has been fenced.
///
/// Selects whether the store has been fenced, and the last of those keys, or NULL if there was none.
const DROP_PORTION: &str = "WITH fence AS (
        SELECT EXISTS (SELECT FROM seriatim_versions WHERE logged_key = 'm' AND version = 0) AS is_fenced
    ), header AS (
        UPDATE seriatim_versions SET value = $2::bytea
        WHERE logged_key = $1::bytea AND version = 0 AND value <> $2 AND (SELECT is_fenced FROM fence)
    ), portion AS (
        SELECT place, key FROM (SELECT *, sum(size) OVER (ROWS UNBOUNDED PRECEDING) AS total FROM (
            SELECT ctid AS place, logged_key AS key, coalesce(octet_length(value), 0) AS size
            FROM ONLY seriatim_versions
            WHERE logged_key >= $3::bytea AND logged_key < $4::bytea AND (SELECT is_fenced FROM fence)
            ORDER BY logged_key LIMIT 4096
        ) AS lines) AS summed WHERE total - size < 16777216
    ), gone AS (DELETE FROM ONLY seriatim_versions WHERE ctid = ANY(ARRAY(SELECT place FROM portion)))
    SELECT is_fenced, (SELECT key FROM portion ORDER BY key DESC LIMIT 1) FROM fence";

const UNMARK: &str = "DELETE FROM seriatim_versions WHERE logged_key = 'u' AND version = 0";

/// The block that fences a store, unless its upgrade is done. Repeating it fences only further partitions.
fn fence_block(partitions: &[Partition]) -> String {
    let listed = Vec::from_iter(partitions.iter().map(Partition::to_string)).join(",");
    let later_format = literal(LATER_FORMAT);
    let fence = literal(FENCE);
    let leave_room = leave_room_in_pages();
    format!(
        "DO $$ BEGIN
            LOCK TABLE seriatim_versions IN EXCLUSIVE MODE;
            IF NOT EXISTS (SELECT FROM seriatim_versions WHERE logged_key = 'm' AND version = 0) THEN
                INSERT INTO seriatim_versions (logged_key, version, value)
                    SELECT 'm', 0, value FROM seriatim_versions WHERE logged_key = '' AND version = 0;
                IF NOT FOUND THEN RETURN; END IF;
                INSERT INTO seriatim_versions (logged_key, version, value) VALUES ('u', 0, '');
                UPDATE seriatim_versions SET value = {later_format} WHERE logged_key = '' AND version = 0;
                {leave_room};
            ELSIF NOT EXISTS (SELECT FROM seriatim_versions WHERE logged_key = 'u' AND version = 0) THEN
                RETURN;
            END IF;
            INSERT INTO seriatim_versions AS there (logged_key, version, value)
                SELECT substr(int4send(number), 3), 0, {fence} FROM (
                    SELECT generate_series(0, {PARTITION_MAX}) UNION SELECT unnest('{{{listed}}}'::integer[])
                ) AS partitions (number)
                ON CONFLICT (logged_key, version) DO UPDATE SET value = excluded.value || there.value
                    WHERE position(excluded.value IN there.value) <> 1;
        END $$"
    )
}

fn refused(action: &'static str, why: &'static str) -> StoreError {
    StoreError::Refused { action, source: why.into() }
}

fn lost(action: &'static str) -> StoreError {
    StoreError::Doubtful { action, source: "it has lost that write, as in a failover: repeat the command".into() }
}

impl PostgresStore {
    /// Reads the stage of the upgrade, and waits until that stage is durable on the primary and on all its standbys.
    /// The stage may be earlier than the caller has just recorded, if a failover has lost that write.
    fn durable_stage(&self, action: &'static str) -> Result<Option<UpgradeStage>, StoreError> {
        self.remember(None);
        let keys = STATE_KEYS.to_vec();
        let read: (&str, &Parameters<'_>) = (HEADERS, &[(&keys, Type::BYTEA_ARRAY)]);
        let confirmed =
            self.ask_logged(action, Request::Remove, |session| confirm::run(session, read, 0, &|| TIMEOUT))?;
        let Some((lines, counts)) = confirmed else { return Ok(None) };
        match require_replicas(counts) {
            Ok(()) => Ok(Content::of(&lines).map(|content| content.stage)),
            Err(StoreError::Doubtful { source, .. }) => Err(StoreError::Doubtful { action, source }),
            Err(error) => Err(error),
        }
    }
}

impl Upgradable for PostgresStore {
    fn stage(&self) -> Result<UpgradeStage, StoreError> {
        let content = self.content(STAGE)?.ok_or_else(|| refused(STAGE, "it is not part of a logged database"))?;
        Ok(content.stage)
    }

    /// Dropped partitions keep their space until a vacuum, and the new lines leave a fifth of each page free.
    fn room(&self, _: Size, all: Size) -> Result<Room, StoreError> {
        let dense = self.inspect(all)?;
        Ok(Room { needed_bytes: dense.needed_bytes * 5 / 4, ..dense })
    }

    /// A role that cannot see the standbys could take the store out of service, but never finish the upgrade.
    fn check_rights(&self, _: &[Partition]) -> Result<(), StoreError> {
        self.ask_logged(BEGIN, Request::Read, confirm::check).map(drop)
    }

    fn fence(&self, partitions: &[Partition]) -> Result<(), StoreError> {
        // The table's lock would stall a store that is in service again.
        if self.stage()? != UpgradeStage::Done {
            let block = fence_block(partitions);
            self.check_rights(partitions)?;
            self.ask_logged(BEGIN, Request::Remove, |session| session.query(Request::Remove, &block, &[], None))?;
        }
        match self.durable_stage(BEGIN)? {
            Some(UpgradeStage::Fenced | UpgradeStage::Done) => Ok(()),
            Some(UpgradeStage::NotBegun) | None => Err(lost(BEGIN)),
        }
    }

    fn side(&self, layout: Layout) -> Box<dyn Partitions + '_> {
        Box::new(Side { store: self, layout, is_old: layout == Layout::One })
    }

    fn drop_old(&self, partition: Partition) -> Result<(), StoreError> {
        let head = head(Layout::One, partition);
        let first_key = [&head[..], &[0]].concat();
        let end = [&head[..], &[0xff; PostgresStore::ROW_BYTES_MAX + 1]].concat();
        // Each portion starts where the previous one has ended, so that it need not step over dead index entries. A
        // failover may bring earlier portions back, so the loop ends only when a search from the start finds nothing.
        let mut resume_at: Option<Vec<u8>> = None;
        loop {
            let start = resume_at.as_ref().unwrap_or(&first_key);
            let with: &Parameters<'_> =
                &[(&head, Type::BYTEA), (&FENCE, Type::BYTEA), (start, Type::BYTEA), (&end, Type::BYTEA)];
            let statements: [(&str, &Parameters<'_>); 2] = [(UNSYNCED, &[]), (DROP_PORTION, with)];
            let result = self.ask_logged(DROP_OLD, Request::Remove, |session| {
                Ok(first(&session.query_all(Request::Remove, &statements)?[1])?.clone())
            })?;
            let Some(result) = result.filter(|result| result.get::<_, bool>(0)) else {
                return Err(refused(DROP_OLD, "its upgrade has not begun"));
            };
            let last_key: Option<Vec<u8>> = result.get(1);
            if last_key.is_none() && resume_at.is_none() {
                return Ok(());
            }
            resume_at = last_key;
        }
    }

    fn finish(&self) -> Result<(), StoreError> {
        self.ask_logged(FINISH, Request::Remove, |session| session.query(Request::Remove, UNMARK, &[], None))?;
        match self.durable_stage(FINISH)? {
            Some(UpgradeStage::Done) => Ok(()),
            Some(UpgradeStage::Fenced) => Err(lost(FINISH)),
            Some(UpgradeStage::NotBegun) | None => Err(refused(FINISH, "its upgrade has not begun")),
        }
    }
}
