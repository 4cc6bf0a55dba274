//! The tables that an import writes to, and the checks of a row against its table.

use std::borrow::Cow;
use std::collections::HashMap;

use clap::Args;
use seriatim_core::text::{quote, quote_key};
use seriatim_kv::{Db, Error, Table, VALUE_BYTES_MAX, transfer};

use super::spool::Item;
use crate::tables::rows::columns::{Part, Refusal, Row};
use crate::tables::rows::counter::{self, DecimalMark};
use crate::tables::rows::kind::{Kind, table_name};

#[derive(Args)]
pub struct TableArgs {
    /// Table to write to [default: the one that each row of an export names]
    #[arg(long, value_name = "NAME", value_parser = table_name)]
    table: Option<String>,
    /// Kind of the table, if there is only one: plain, counters, queue, or a time to live such as ttl=30m [default: as in the export, or plain]
    #[arg(long)]
    kind: Option<Kind>,
    /// Decimal mark of counters, for numbers such as 1.000 that can be read in two ways [default: refuse those]
    #[arg(long, value_name = "MARK", value_enum)]
    decimal_mark: Option<DecimalMark>,
}

impl TableArgs {
    pub fn has_table(&self) -> bool {
        self.table.is_some()
    }
}

pub struct Targets<'a> {
    db: &'a Db,
    args: &'a TableArgs,
    /// The kind of each table of the database; `None` if it has rows without a stored kind.
    existing: HashMap<String, Option<Kind>>,
    tables: Vec<Table>,
    /// The kind of each of those.
    kinds: Vec<Kind>,
    /// The indices of those that the source gives as empty.
    empty: Vec<usize>,
    /// By the name in the source: the index of the table, and the text of a kind that fits it.
    places: HashMap<Vec<u8>, (usize, Vec<u8>)>,
}

pub fn name(table: &Table, key: &[u8]) -> String {
    format!("{} in table {}", quote_key(key), quote(table.name()))
}

impl<'a> Targets<'a> {
    pub fn new(db: &'a Db, args: &'a TableArgs) -> Result<Targets<'a>, Error> {
        let (all, stored) = (transfer::all_tables(db)?, db.tables()?);
        let (view, mut existing) = (db.snapshot()?, HashMap::new());
        for table in &all {
            let kind = Some(Kind::at(&view, table)?).filter(|it| *it == Kind::Counters || stored.contains(table));
            existing.insert(table.name().to_owned(), kind);
        }
        Ok(Targets {
            db,
            args,
            existing,
            tables: Vec::new(),
            kinds: Vec::new(),
            empty: Vec::new(),
            places: HashMap::new(),
        })
    }

    pub fn tables(&self) -> &[Table] {
        &self.tables
    }

    pub fn with_kinds(&self) -> impl Iterator<Item = (&Table, Kind)> {
        self.tables.iter().zip(self.kinds.iter().copied())
    }

    /// Whether the database had this table before the import.
    pub fn existed(&self, table: &Table) -> bool {
        self.existing.contains_key(table.name())
    }

    pub fn name(&self, row: &Item) -> String {
        name(&self.tables[row.table], &row.key)
    }

    /// The index of a row's table, and its value as that table stores it.
    pub fn check<'r>(&mut self, row: &'r Row<'_>) -> Result<(usize, Cow<'r, [u8]>), Refusal> {
        let at = match self.places.get(row.table.as_deref().unwrap_or_default()) {
            Some((at, kind)) if **kind == *row.kind && (row.table.is_some() || self.args.has_table()) => *at,
            _ => self.add(row)?,
        };
        if row.expires_ms.is_some() {
            self.check_expiry(at).map_err(|why| (Part::Expiry, why))?;
        }
        let (table, len) = (&self.tables[at], row.value.len());
        if self.kinds[at] == Kind::Queue {
            transfer::check_job(table.name(), &row.key, row.expires_ms.is_some())
                .map_err(|error| (Part::None, error.to_string()))?;
        }
        transfer::check_key(self.db, table, &row.key).map_err(|error| match error {
            seriatim_kv::Error::KeyTooLong { .. } => (Part::Key, format!("{error}: use a shorter key")),
            _ => (Part::Key, format!("the key could not be checked: {error}: run the import again")),
        })?;
        let value = match table.is_counters() {
            true if !row.is_binary => {
                let mark = if row.is_number { Some(DecimalMark::Point) } else { self.args.decimal_mark };
                counter::parse(&row.value, mark).map(|number| number.to_vec().into())
            }
            true if len != size_of::<i64>() => Err(format!("a counter has 8 bytes, not {len}: write it as a number")),
            false if let Some(why) = &row.refusal_as_text => Err(why.clone()),
            _ if len > VALUE_BYTES_MAX => {
                Err(format!("{}: split it", Error::ValueTooLong { len, max: VALUE_BYTES_MAX }))
            }
            _ => Ok(row.value[..].into()),
        };
        Ok((at, value.map_err(|why| (Part::Value, why))?))
    }

    /// Fails if a key in the table with this index cannot have a time to live of its own.
    fn check_expiry(&self, at: usize) -> Result<(), String> {
        if self.tables[at].is_counters() {
            return Err("a counter cannot expire: leave this out".to_owned());
        }
        Ok(())
    }

    /// Takes a table without rows. An export has them last; flags for one table mean the one with rows, if there is one.
    pub fn add_empty(&mut self, row: &Row<'_>) -> Result<(), Refusal> {
        let is_for_one = self.args.has_table() || self.args.kind.is_some();
        if !is_for_one || self.tables.len() == self.empty.len() {
            let at = self.add(row)?;
            if !self.empty.contains(&at) {
                self.empty.push(at);
            }
        }
        Ok(())
    }

    /// Stores the kinds of the tables without rows. For the others, the first write does that.
    pub fn create_empty(&self) -> Result<(), Error> {
        // A program may have created one since the import began, and its kind must not be replaced.
        let stored = if self.empty.is_empty() { Vec::new() } else { self.db.tables()? };
        let is_new = |table: &&Table| stored.iter().all(|it| it.name() != table.name());
        self.empty.iter().map(|at| &self.tables[*at]).filter(is_new).try_for_each(|table| self.db.alter_table(table))
    }

    /// The declaration of a queue would refuse such a table too, but only after a dry run has passed.
    fn check_can_become_queue(&self, name: &str) -> Result<(), String> {
        let has_only_jobs = self.db.snapshot().and_then(|view| transfer::has_only_jobs(&view, &Table::new(name)));
        if has_only_jobs.map_err(|error| format!("the table could not be checked: {error}: run the import again"))? {
            return Ok(());
        }
        Err(format!("table {} has a row that is no job: give the queue another name, or move that row", quote(name)))
    }

    /// Finds the table of a row whose name or kind is not that of the rows before.
    fn add(&mut self, row: &Row<'_>) -> Result<usize, Refusal> {
        let source_name = row.table.as_deref().unwrap_or_default();
        let known = self.places.get(source_name).map(|(at, _)| *at);
        let is_further = known.is_none() && !self.tables.is_empty();
        let name = match (&self.args.table, row.table.as_deref().map(str::from_utf8)) {
            (Some(_), _) if is_further => {
                Err("the rows are of several tables, which --table would mix: remove it, or export one table".into())
            }
            _ if is_further && self.args.kind.is_some() => {
                Err("the rows are of several tables, and --kind would change all: remove it, or export one table"
                    .into())
            }
            (Some(name), _) => Ok(name.clone()),
            (None, Some(Ok(name))) => table_name(name),
            (None, Some(Err(_))) => Err("the name of a table must be UTF-8".into()),
            (None, None) => Err("the row names no table: name one with --table".into()),
        };
        let name = name.map_err(|why| (Part::Table, why))?;
        if seriatim_kv::hosted::is_internal_table(&name) {
            return Err((Part::Table, Error::TableReserved { table: name }.to_string()));
        }
        if known.is_none() {
            transfer::check_unowned(self.db, &name).map_err(|error| (Part::None, error.to_string()))?;
        }
        let present = known.map(|at| Some(self.kinds[at])).or(self.existing.get(&name).copied());
        let wanted = match self.args.kind {
            None if !row.kind.is_empty() => {
                Some(String::from_utf8_lossy(&row.kind).parse().map_err(|why| (Part::Kind, why))?)
            }
            // An export leaves this kind out.
            None if row.table.is_some() && present.flatten().is_some() => Some(Kind::Plain),
            kind => kind,
        };
        let kind = match (present, wanted) {
            // Jobs may come without a kind, and may be stored in a table that is not declared yet. Each row is checked.
            (Some(Some(Kind::Queue)), Some(Kind::Plain)) => Kind::Queue,
            (Some(Some(Kind::Plain)), Some(Kind::Queue)) if known.is_none() => Kind::Queue,
            (Some(Some(present)), Some(wanted)) if present != wanted => {
                let why = format!(
                    "table {} is of kind {present}, not {wanted}: choose another --table, or use --kind {present}",
                    quote(&name)
                );
                return Err((Part::Kind, why));
            }
            (Some(None), None) => {
                let why = format!("table {} has no stored kind: name it with --kind", quote(&name));
                return Err((Part::None, why));
            }
            (present, wanted) => present.flatten().or(wanted).unwrap_or(Kind::Plain),
        };
        if known.is_none() && kind == Kind::Queue && present.is_some_and(|present| present != Some(Kind::Queue)) {
            self.check_can_become_queue(&name).map_err(|why| (Part::Kind, why))?;
        }
        let at = known.unwrap_or_else(|| {
            self.tables.push(kind.table(&name));
            self.kinds.push(kind);
            self.tables.len() - 1
        });
        self.places.insert(source_name.to_vec(), (at, row.kind.to_vec()));
        Ok(at)
    }
}
