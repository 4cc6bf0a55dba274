//! The partitions of a logged database. In both layouts they are stored in the same table that a direct database would
//! use, so one set of rights covers them, and a truncation wipes all of them.
//!
//! A partition's header records how far the partition has applied the feed of commits. Headers and rows are in one
//! table, so a header cannot outlive its rows.
//!
//! `create` renames the column `key` to `logged_key`, so that every statement of a direct store fails, in any release.
//! It holds the table's exclusive lock, so a first direct put either ends before the creation or fails.
//!
//! A [`Step`] is one atomic change of a partition's rows and header. A request with steps is one transaction, which
//! does not wait for its sync. A crash or a failover keeps all such transactions up to some point, and loses the later
//! ones. The transaction first locks the headers of its partitions in the order of their keys, and touches only rows of
//! those partitions, so concurrent requests cannot deadlock. A read takes no lock. It gets the header and the rows from
//! one statement, and so from one snapshot.
//!
//! A query plan that was cached while the table was small must still be fast when the table is large. So no statement
//! lets the planner choose how to join with the table: each statement reaches the table through a subquery that the
//! planner cannot merge, or reads one range or one list of keys from the index.
//!
//! The store remembers its layout. Another program may upgrade or replace the store at any time, but a statement for
//! the wrong layout finds its partitions missing or fenced, and changes nothing. The store then looks its layout up
//! again, and repeats the call.
//!
//! | file in `partitions/` | job |
//! |---|---|
//! | `lines.rs` | the keys and values of the table's lines in each layout |
//! | `side.rs` | the partitions in one layout; adding, replacing and confirming headers |
//! | `first_reads.rs` | reads in layout 1 |
//! | `second_reads.rs` | reads and scans in layout 2 |
//! | `steps.rs` | applying steps |
//! | `upgrade.rs` | upgrading from layout 1 to layout 2 |

mod first_reads;
mod lines;
mod second_reads;
mod side;
mod steps;
mod upgrade;

use std::sync::atomic::Ordering;

use tokio_postgres::Row as SqlRow;
use tokio_postgres::error::SqlState;
use tokio_postgres::types::Type;

pub(super) use self::first_reads::scan_statement;
use self::lines::{MANIFEST_KEY, OLD_MANIFEST_KEY, UPGRADING_KEY, head};
use self::side::{HEADERS, Side};
use super::session::{IS_OWNER, Session, first};
use super::table::{FILL, VACUUM};
use super::{PostgresStore, confirm, has_code};
use crate::StoreError;
use crate::connections::{Failure, Fault, Request};
use crate::partitions::convertible::Convertible;
use crate::partitions::{
    ADD, APPLY, AddressSource, Answer, CONFIRM, CREATE, Confirmation, Header, LATER_FORMAT, Layout, Partition,
    Partitions, READ, REPLACE, Read, Scanned, Step, StoreIsDirect, StoreIsUpgrading, StoreScan, Upgradable,
    UpgradeStage, Wait, confirm_creation,
};

/// The maximum number of versions that a read of one row returns.
const VERSIONS_MAX: usize = 1024;

/// Returns a line if the table belongs to a logged database, which shows in the name of the column `logged_key`.
pub(super) const IS_LOGGED: &str =
    "SELECT FROM pg_attribute WHERE attrelid = to_regclass('seriatim_versions') AND attname = 'logged_key'";
/// Selects a text that identifies the table, and whether it is an ordinary table and not, for example, a view. The text
/// includes the server's start time, which tells the table from its copy on a cloned server.
const TABLE: &str = "SELECT concat_ws('/', extract(epoch FROM pg_postmaster_start_time()), current_database(), oid),
        relkind = 'r'
    FROM pg_class WHERE oid = 'seriatim_versions'::regclass";
const ANY_ROW: &str = "SELECT version FROM seriatim_versions LIMIT 1";

/// The keys of the lines from which [`Content::of`] learns what the table holds.
const STATE_KEYS: [&[u8]; 3] = [OLD_MANIFEST_KEY, MANIFEST_KEY, UPGRADING_KEY];

/// The SQL for a string of bytes. A `DO` block takes no parameters, so its bytes are written out.
fn literal(bytes: &[u8]) -> String {
    format!("decode('{}', 'hex')", bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>())
}

/// The SQL `VALUES` for the first header of each partition, and for the manifest if it is given.
///
/// They are used in a `DO` block, because only there can a statement be planned after the column `key` was renamed.
pub(super) fn first_lines(layout: Layout, manifest: Option<&[u8]>, partitions: &[Partition], header: Header) -> String {
    let line = |key: &[u8], value: &[u8]| format!("({}, 0, {})", literal(key), literal(value));
    let mut all = Vec::from_iter(partitions.iter().map(|&partition| line(&head(layout, partition), &header.encode())));
    if let Some(manifest) = manifest {
        match layout {
            Layout::One => all.push(line(OLD_MANIFEST_KEY, manifest)),
            Layout::Two => all.extend([line(OLD_MANIFEST_KEY, LATER_FORMAT), line(MANIFEST_KEY, manifest)]),
        }
    }
    all.join(", ")
}

/// The PL/pgSQL that gives the table the fill factor of layout 2. Only the table's owner may do that. The setting only
/// makes overwrites faster, so another role goes on without it.
fn leave_room_in_pages() -> String {
    format!("IF EXISTS ({IS_OWNER}) THEN ALTER TABLE seriatim_versions SET ({FILL}); END IF")
}

fn upgrading(action: &'static str) -> StoreError {
    StoreError::Refused { action, source: StoreIsUpgrading.into() }
}

fn is_upgrading(error: &StoreError) -> bool {
    error.cause_as::<StoreIsUpgrading>().is_some()
}

/// What the table of a logged database holds.
struct Content {
    manifest: Vec<u8>,
    stage: UpgradeStage,
}

impl Content {
    /// Decodes the result of [`HEADERS`] for [`STATE_KEYS`]. Returns `None` if the table has no manifest.
    fn of(lines: &[SqlRow]) -> Option<Content> {
        let value_of = |key: &[u8]| {
            let line = lines.iter().find(|line| line.get::<_, &[u8]>(0) == key)?;
            Some(line.try_get::<_, Vec<u8>>(1).unwrap_or_default())
        };
        let Some(manifest) = value_of(MANIFEST_KEY) else {
            return Some(Content { manifest: value_of(OLD_MANIFEST_KEY)?, stage: UpgradeStage::NotBegun });
        };
        let stage = if value_of(UPGRADING_KEY).is_some() { UpgradeStage::Fenced } else { UpgradeStage::Done };
        Some(Content { manifest, stage })
    }

    /// The layout in which the store is in service, or `None` during its upgrade.
    fn layout(&self) -> Option<Layout> {
        match self.stage {
            UpgradeStage::NotBegun => Some(Layout::One),
            UpgradeStage::Fenced => None,
            UpgradeStage::Done => Some(Layout::Two),
        }
    }
}

impl PostgresStore {
    /// Runs `ask` on a pooled connection, with the planner settings for a logged database. Returns `None` if the table
    /// is missing or belongs to a direct database, in which case the store has no partitions.
    fn ask_logged<T>(
        &self,
        action: &'static str,
        request: Request,
        ask: impl Fn(&mut Session) -> Result<T, Failure>,
    ) -> Result<Option<T>, StoreError> {
        let answer = self.connections.ask(action, request, |session| {
            session.avoid_table_scans()?;
            ask(session)
        });
        match answer {
            Err(error) if has_code(&error, &SqlState::UNDEFINED_COLUMN) => Ok(None),
            Err(error) if has_code(&error, &SqlState::UNDEFINED_TABLE) => Ok(None),
            answer => answer.map(Some),
        }
    }

    /// Notes the store's layout. `None` makes the next call look the layout up.
    pub(super) fn remember(&self, layout: Option<Layout>) {
        self.known_layout.store(layout.map_or(0, |layout| layout as u8), Ordering::Relaxed);
    }

    fn remembered(&self) -> Option<Layout> {
        let known = self.known_layout.load(Ordering::Relaxed);
        [Layout::One, Layout::Two].into_iter().find(|layout| *layout as u8 == known)
    }

    /// Asks the server what the table holds, and remembers its layout. Returns `None` unless the store is logged.
    fn content(&self, action: &'static str) -> Result<Option<Content>, StoreError> {
        let content = self.connections.ask(action, Request::Read, |session| {
            if session.query(Request::Read, IS_LOGGED, &[], None)?.is_empty() {
                return Ok(None);
            }
            self.was_logged.store(true, Ordering::Relaxed);
            session.avoid_table_scans()?;
            let keys = STATE_KEYS.to_vec();
            Ok(Content::of(&session.query(Request::Read, HEADERS, &[(&keys, Type::BYTEA_ARRAY)], None)?))
        })?;
        self.remember(content.as_ref().and_then(Content::layout));
        Ok(content)
    }

    /// Like [`Partitions::layout`], for a call whose errors name `action`.
    fn layout_for(&self, action: &'static str) -> Result<Option<Layout>, StoreError> {
        if let Some(layout) = self.remembered() {
            return Ok(Some(layout));
        }
        self.content(action)?.map(|content| content.layout().ok_or_else(|| upgrading(action))).transpose()
    }

    /// Makes a call in the store's layout, and makes it again if the remembered layout turns out to be outdated.
    /// `lacks_partition` tells whether an answer shows a missing partition. Returns `None` if the store is not logged.
    fn in_service<T>(
        &self,
        action: &'static str,
        call: impl Fn(Side<'_>) -> Result<T, StoreError>,
        lacks_partition: impl Fn(&T) -> bool,
    ) -> Result<Option<T>, StoreError> {
        let call_in = |layout| call(Side { store: self, layout, is_old: false });
        let Some(layout) = self.layout_for(action)? else { return Ok(None) };
        let answer = call_in(layout);
        let may_be_outdated = answer.as_ref().map_or_else(is_upgrading, lacks_partition);
        if !may_be_outdated {
            return answer.map(Some);
        }
        self.remember(None);
        match self.layout_for(action) {
            Ok(Some(current)) if current != layout => call_in(current).map(Some),
            Err(error) if is_upgrading(&error) => Err(error),
            // The call may have changed other partitions, so a failure of the lookup must not replace its answer.
            _ => answer.map(Some),
        }
    }
}

impl Partitions for PostgresStore {
    fn manifest(&self) -> Result<Option<Vec<u8>>, StoreError> {
        Ok(self.content(READ)?.map(|content| content.manifest))
    }

    fn check_creation(&self) -> Result<String, StoreError> {
        self.create_table(CREATE)?;
        self.connections.ask(CREATE, Request::Read, |session| {
            confirm::check(session)?;
            let lines = session.query(Request::Read, TABLE, &[], None)?;
            let table = first(&lines)?;
            if session.query(Request::Read, IS_LOGGED, &[], None)?.is_empty() {
                let is_plain_table: bool = table.try_get(1)?;
                if !is_plain_table {
                    let why =
                        "seriatim_versions is not a plain table: rename it, or name another schema in the address";
                    return Err(Failure::new(Fault::Refused, why));
                }
                session.require_owner()?;
            }
            Ok(table.try_get(0)?)
        })
    }

    fn create(
        &self,
        layout: Layout,
        manifest: &[u8],
        partitions: &[Partition],
        header: Header,
    ) -> Result<Vec<u8>, StoreError> {
        self.create_table(CREATE)?;
        // The creation takes the table's exclusive lock, which would stall a database that is in use. So first look
        // without the lock, and skip the creation if the table has any row.
        let any_row = |session: &mut Session| session.query(Request::Read, ANY_ROW, &[], None);
        if self.connections.ask(CREATE, Request::Read, any_row)?.is_empty() {
            let leave_room = if layout == Layout::Two { leave_room_in_pages() } else { "NULL".into() };
            let make = format!(
                "DO $$ BEGIN
                    LOCK TABLE seriatim_versions;
                    IF EXISTS (SELECT FROM seriatim_versions) THEN RETURN; END IF;
                    IF NOT EXISTS ({IS_LOGGED}) THEN
                        ALTER TABLE seriatim_versions RENAME key TO logged_key;
                        ALTER TABLE seriatim_versions SET ({VACUUM});
                    END IF;
                    {leave_room};
                    INSERT INTO seriatim_versions (logged_key, version, value) VALUES {} ON CONFLICT DO NOTHING;
                END $$",
                first_lines(layout, Some(manifest), partitions, header)
            );
            self.check_creation()?;
            self.connections
                .ask(CREATE, Request::Remove, |session| session.query(Request::Remove, &make, &[], None))?;
        }
        let stored = self.manifest()?.ok_or_else(StoreIsDirect::refusal)?;
        confirm_creation(self, partitions)?;
        Ok(stored)
    }

    fn layout(&self) -> Result<Option<Layout>, StoreError> {
        self.layout_for(READ)
    }

    fn add(&self, partition: Partition, header: Header) -> Result<Option<Header>, StoreError> {
        // Adding a header is the only write that would succeed in a layout that the store does not have.
        self.remember(None);
        Ok(self.in_service(ADD, |side| side.add(partition, header), Option::is_none)?.flatten())
    }

    fn read(&self, reads: &[Read]) -> Result<Vec<Answer>, StoreError> {
        let lacks_partition = |answers: &Vec<Answer>| answers.iter().any(|answer| answer.header.is_none());
        let answers = self.in_service(READ, |side| side.read(reads), lacks_partition)?;
        Ok(answers.unwrap_or_else(|| vec![Answer::default(); reads.len()]))
    }

    fn scan_partitions(&self, scan: &StoreScan<'_>) -> Result<Scanned, StoreError> {
        let lacks_partition = |scanned: &Scanned| scanned.headers.contains(&None);
        let scanned = self.in_service(READ, |side| side.scan_partitions(scan), lacks_partition)?;
        Ok(scanned.unwrap_or_else(|| Scanned { headers: vec![None; scan.partitions.len()], ..Scanned::default() }))
    }

    fn shares_scans(&self) -> bool {
        self.remembered() == Some(Layout::Two)
    }

    fn scan_together(&self, scans: &[StoreScan<'_>]) -> Result<Vec<Option<Scanned>>, StoreError> {
        if !self.shares_scans() {
            return Ok(vec![None; scans.len()]);
        }
        let answers = Side { store: self, layout: Layout::Two, is_old: false }.scan_second_layout_together(scans)?;
        // A missing partition may mean that the remembered layout is outdated. The scan finds that out alone.
        let has_all_partitions = |scanned: &Scanned| !scanned.headers.contains(&None);
        Ok(answers.into_iter().map(|answer| answer.filter(has_all_partitions)).collect())
    }

    fn apply(&self, steps: &[Step<'_>]) -> Result<Vec<Option<Header>>, StoreError> {
        // Layout 1 refuses overwrites without asking the server, so it would not notice that the store was upgraded.
        if self.remembered() == Some(Layout::One) && steps.iter().any(|step| !step.overwrites.is_empty()) {
            self.remember(None);
        }
        let lacks_partition = |headers: &Vec<Option<Header>>| headers.contains(&None);
        let headers = self.in_service(APPLY, |side| side.apply(steps), lacks_partition)?;
        Ok(headers.unwrap_or_else(|| vec![None; steps.len()]))
    }

    fn follow_login(&self, source: AddressSource) {
        self.logins.follow(source);
    }

    fn reconnect(&self) {
        self.connections.clear();
        self.remember(None);
    }

    fn is_remote(&self) -> bool {
        true
    }

    fn replace_header(&self, partition: Partition, old: Header, new: Header) -> Result<Option<Header>, StoreError> {
        Ok(self.in_service(REPLACE, |side| side.replace_header(partition, old, new), Option::is_none)?.flatten())
    }

    fn confirm(&self, partitions: &[Partition], replicas: u32, wait: Wait<'_>) -> Result<Confirmation, StoreError> {
        let lacks_partition = |confirmation: &Confirmation| confirmation.headers.contains(&None);
        let confirmation =
            self.in_service(CONFIRM, |side| side.confirm(partitions, replicas, wait), lacks_partition)?;
        let missing = || Confirmation { headers: vec![None; partitions.len()], replicas: 0, confirmed: 0 };
        Ok(confirmation.unwrap_or_else(missing))
    }

    fn why_unconfirmed(&self) -> Option<String> {
        self.why_unconfirmed.load().as_deref().cloned()
    }

    fn convertible(&self) -> Option<&dyn Convertible> {
        Some(self)
    }

    fn upgradable(&self) -> Option<&dyn Upgradable> {
        Some(self)
    }
}
