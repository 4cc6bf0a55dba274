//! Finds the newest state of a backup.
//!
//! A backup advances in numbered *steps*, and each step is one new file. Creating that file is the only way to change
//! the backup, and the last step of the highest term counts. The step's header names a file with the whole catalog, and
//! has the few values that have changed since that file was written. The new entries follow the header.
//!
//! The catalog is written again only when a file of entries ends, a copy begins or ends, or something is pruned or
//! damaged. No other file can be read without the catalog, so each catalog has a spare.

use std::error::Error;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::catalog::{Catalog, EntriesFile, FORMAT, Point, Stored, decode_line};
use crate::claim;
use crate::holders::Holders;
use crate::lead::Leads;
use crate::location::{Location, Names};
use crate::names::{
    CATALOG_PREFIX, CatalogId, END_PREFIX, ENTRIES_PREFIX, FORMAT_FILE, FileName, OLD_SPARE_CATALOG, StepId, Term,
};
use crate::pauses::Pauses;

/// No header is longer, even with the longest names of all holders: 256 KiB.
const HEADER_BYTES_MAX: usize = 256 << 10;
/// No catalog is longer: 256 MiB, which lists about a million files of entries.
const CATALOG_BYTES_MAX: usize = 256 << 20;

/// The first line of a step's file.
#[derive(Serialize, Deserialize)]
pub struct Header {
    pub step: u64,
    #[serde(default)]
    pub term: Term,
    /// Whether the step only ends format 3, and has no state.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_fence: bool,
    /// The size of the blocks that follow the header.
    pub bytes: usize,
    pub catalog: CatalogId,
    /// The random ID of the writer, if the writer means to make further steps.
    pub writer: Option<u64>,
    pub changes: Changes,
}

impl Header {
    pub fn id(&self) -> StepId {
        StepId { term: self.term, number: self.step }
    }
}

/// The content of a catalog's file.
#[derive(Serialize)]
pub struct CatalogFile<'a> {
    /// The ID tells the file from a catalog that was put under a wrong name.
    pub id: CatalogId,
    #[serde(flatten)]
    pub catalog: &'a Catalog,
}

/// The values of a catalog that change from step to step.
#[derive(Serialize, Deserialize, Default)]
pub struct Changes {
    pauses: Pauses,
    end: Point,
    last_entry: Option<(u64, u64)>,
    holders: Option<Holders>,
    leads: Leads,
    date_leads: Leads,
    /// The last file of entries, while further steps may add to that file.
    pub open_file: Option<EntriesFile>,
}

impl Changes {
    /// Takes the values out of a catalog, except for the open file.
    pub fn take_from(catalog: &mut Catalog) -> Changes {
        let mut changes = Changes::default();
        changes.swap_with(catalog);
        changes
    }

    fn swap_with(&mut self, catalog: &mut Catalog) {
        std::mem::swap(&mut self.pauses, &mut catalog.pauses);
        if let Some(stretch) = catalog.stretches.last_mut() {
            std::mem::swap(&mut self.end, &mut stretch.end);
            std::mem::swap(&mut self.last_entry, &mut stretch.last_entry);
            std::mem::swap(&mut self.holders, &mut stretch.holders);
            std::mem::swap(&mut self.leads, &mut stretch.leads);
            std::mem::swap(&mut self.date_leads, &mut stretch.date_leads);
        }
    }

    fn apply_to(mut self, catalog: &mut Catalog) {
        self.swap_with(catalog);
        if let Some(stretch) = catalog.stretches.last_mut() {
            stretch.entries.extend(self.open_file);
        }
    }
}

/// The newest state of a backup that can be read.
#[derive(Debug)]
pub struct Head {
    pub catalog: Catalog,
    /// The newest step, whether that step can be read or not.
    pub step: StepId,
    /// The claim of a later term, whose writer has made no step yet.
    pub later_claim: Option<Term>,
    /// The file of the catalog. `None` in format 2, and if no step can be read.
    pub catalog_id: Option<CatalogId>,
    pub has_open_file: bool,
    /// As in [`Header::writer`].
    pub writer: Option<u64>,
    /// The damaged or missing files for which the newest steps cannot be read. The state is then an earlier one.
    pub unreadable: Vec<String>,
    pub is_of_format_2: bool,
}

impl Head {
    /// `None` if the location has no backup. The error is a `Damaged` if no catalog can be read.
    pub fn load(location: &Location) -> Result<Option<Head>, Box<dyn Error>> {
        match Head::load_once(location)? {
            // A mount that fails for a moment makes the newest steps look damaged, and then serves an older step.
            Some(head) if !head.unreadable.is_empty() => Head::load_once(location),
            head => Ok(head),
        }
    }

    fn load_once(location: &Location) -> Result<Option<Head>, Box<dyn Error>> {
        // Listed before the steps, so that a writer's newer mark is never ahead of their list.
        let marked_end = marked_end(location)?;
        let mut catalogs = Vec::new();
        for file in location.list(Names { prefix: CATALOG_PREFIX, after: "" })? {
            if let Some(FileName::Catalog { id, .. }) = FileName::parse(&file.name) {
                catalogs.push(id);
            }
        }
        catalogs.sort_unstable_by_key(|id| (id.term, id.step));
        let Some(oldest) = catalogs.iter().map(|id| id.step).min() else { return load_without_catalogs(location) };
        let steps = steps_from(location, oldest)?;
        // The writer of the first step after format 2 may have died before that step.
        if steps.is_empty()
            && let Some(head) = read_format_2(location)?
        {
            return Ok(Some(head));
        }
        let (mut newest, mut unreadable) = (None, Vec::new());
        for &step in steps.iter().rev() {
            let header = read_header(location, step)?;
            if header.as_ref().is_some_and(|header| header.is_fence) {
                continue;
            }
            let newest = *newest.get_or_insert(step);
            let Some(header) = header else {
                unreadable.push(FileName::Step(step).to_string());
                continue;
            };
            let [file, spare] = header.catalog.files().map(|file| file.to_string());
            if unreadable.contains(&file) {
                continue;
            }
            let Some(mut catalog) = read_either(location, [&file, &spare])? else {
                unreadable.extend([file, spare]);
                continue;
            };
            // A catalog is written after the step before its own, which proves that the newest steps are lost.
            // A later term may have gone on from an ignored step, whose number can be above that of the newest.
            let highest = steps.iter().map(|step| step.number).fold(newest.number, u64::max);
            let lost = catalogs.iter().rfind(|id| {
                let last = if id.term == newest.term { newest.number } else { highest };
                id.term >= newest.term && id.step > last + 1
            });
            let lost = lost.map(|id| StepId { term: id.term, number: id.step - 1 });
            let lost = lost.max(marked_end.filter(|end| *end > newest));
            unreadable.extend(lost.map(|step| FileName::Step(step).to_string()));
            // A writer of format 3 ignores claims, and may go on for good.
            let later_claim =
                Some(claim::newest(location)?).filter(|term| *term > newest.term && !newest.term.is_none());
            let (catalog_id, has_open_file) = (Some(header.catalog), header.changes.open_file.is_some());
            header.changes.apply_to(&mut catalog);
            let head = Head::of(catalog, newest, unreadable);
            return Ok(Some(Head { later_claim, catalog_id, has_open_file, writer: header.writer, ..head }));
        }
        // No step can be read. A catalog is the whole state as of its own step.
        for id in catalogs.iter().rev() {
            let [file, spare] = id.files().map(|file| file.to_string());
            if let Some(catalog) = read_either(location, [&file, &spare])? {
                let own = StepId { term: id.term, number: id.step };
                // Only the first catalog of a backup is ever without any step, and that catalog has no copy.
                if unreadable.is_empty() && catalog.restorable().next().is_some() {
                    unreadable.push(FileName::Step(own).to_string());
                }
                return Ok(Some(Head::of(catalog, newest.unwrap_or(own).max(own), unreadable)));
            }
        }
        Err(location.damaged(&catalogs[catalogs.len() - 1].files()[0].to_string()).into())
    }

    fn of(catalog: Catalog, step: StepId, unreadable: Vec<String>) -> Head {
        Head {
            catalog,
            step,
            later_claim: None,
            catalog_id: None,
            has_open_file: false,
            writer: None,
            unreadable,
            is_of_format_2: false,
        }
    }

    /// Whether a catalog, or the header of a step, can be read.
    pub fn is_intact(location: &Location, file: FileName) -> Result<bool, Box<dyn Error>> {
        match file {
            FileName::Step(step) => Ok(read_header(location, step)?.is_some()),
            file => Ok(read_json(location, &file.to_string())?.is_some()),
        }
    }

    /// The damaged or missing files from which the state is read, or would be.
    pub fn damaged_files(&self, location: &Location) -> Result<Vec<String>, Box<dyn Error>> {
        let mut catalogs =
            Vec::from_iter(self.catalog_id.iter().flat_map(|id| id.files()).map(|file| file.to_string()));
        if self.is_of_format_2 {
            catalogs.extend([FORMAT_FILE.to_owned(), OLD_SPARE_CATALOG.to_owned()]);
        }
        let mut damaged = self.unreadable.clone();
        for name in catalogs {
            if read_json(location, &name)?.is_none() {
                damaged.push(name);
            }
        }
        Ok(damaged)
    }
}

/// `None` if the step is missing, or its header is damaged.
fn read_header(location: &Location, step: StepId) -> Result<Option<Header>, Box<dyn Error>> {
    let start = location.read(&FileName::Step(step).to_string(), 0, HEADER_BYTES_MAX)?.unwrap_or_default();
    Ok(decode_line::<Header>(&start).map(|(header, _)| header).filter(|header| header.id() == step))
}

/// The newest step that a writer has marked as the end.
fn marked_end(location: &Location) -> Result<Option<StepId>, Box<dyn Error>> {
    let files = location.list(Names { prefix: END_PREFIX, after: "" })?;
    let step_of = |name: &str| if let FileName::End(step) = FileName::parse(name)? { Some(step) } else { None };
    Ok(files.iter().filter_map(|file| step_of(&file.name)).max())
}

/// The steps of all terms from this number on, in the order in which they count.
fn steps_from(location: &Location, number: u64) -> Result<Vec<StepId>, Box<dyn Error>> {
    let before = FileName::Step(StepId { term: Term::NONE, number: number.saturating_sub(1) }).to_string();
    let mut steps = Vec::new();
    for file in location.list(Names { prefix: ENTRIES_PREFIX, after: &before })? {
        if let Some(FileName::Step(step)) = FileName::parse(&file.name)
            && step.number >= number
        {
            steps.push(step);
        }
    }
    steps.sort_unstable();
    Ok(steps)
}

/// Reads a file that is one line with a checksum. `None` if the file is missing or damaged.
pub fn read_json(location: &Location, name: &str) -> Result<Option<Value>, Box<dyn Error>> {
    let bytes = location.read(name, 0, CATALOG_BYTES_MAX)?.unwrap_or_default();
    let Some((json, _)) = decode_line::<Value>(&bytes).filter(|(_, length)| *length == bytes.len()) else {
        return Ok(None);
    };
    if let Some(format) = json["format"].as_u64().filter(|format| *format > FORMAT) {
        return Err(format!("{location} has format {format}, but this release reads up to {FORMAT}: upgrade it").into());
    }
    let is_misnamed = matches!(FileName::parse(name), Some(FileName::Catalog { id, .. }) if json["id"] != json!(id));
    Ok((!is_misnamed).then_some(json))
}

/// Reads a catalog, or else its spare, which also stands in for a file that cannot be read.
fn read_json_or_spare(location: &Location, [file, spare]: [&str; 2]) -> Result<Option<Value>, Box<dyn Error>> {
    match read_json(location, file) {
        Ok(None) => read_json(location, spare),
        Err(error) => read_json(location, spare).ok().flatten().map(Some).ok_or(error),
        read => read,
    }
}

fn read_either(location: &Location, files: [&str; 2]) -> Result<Option<Catalog>, Box<dyn Error>> {
    Ok(read_json_or_spare(location, files)?.and_then(|json| serde_json::from_value(json).ok()))
}

/// Reads the catalog of format 2, which its writer has replaced again and again.
fn read_format_2(location: &Location) -> Result<Option<Head>, Box<dyn Error>> {
    Ok(read_json_or_spare(location, [FORMAT_FILE, OLD_SPARE_CATALOG])?.and_then(convert_format_2))
}

/// Loads a location that has no catalog of the present format.
fn load_without_catalogs(location: &Location) -> Result<Option<Head>, Box<dyn Error>> {
    if let Some(head) = read_format_2(location)? {
        return Ok(Some(head));
    }
    let mut files = location.list(Names::default())?;
    files.retain(|file| !matches!(FileName::parse(&file.name), Some(FileName::Claim(_))));
    let has_remains = files.iter().any(|file| file.name == OLD_SPARE_CATALOG || FileName::parse(&file.name).is_some());
    let has_steps = files.iter().any(|file| matches!(FileName::parse(&file.name), Some(FileName::Step(_))));
    match files.iter().any(|file| file.name.starts_with(CATALOG_PREFIX) && FileName::parse(&file.name).is_some()) {
        // A writer has just made its first step.
        true => Head::load(location),
        false if has_steps => Err(location.damaged(&format!("{CATALOG_PREFIX}*.json")).into()),
        false if has_remains => Err(location.damaged(FORMAT_FILE).into()),
        false => Ok(None),
    }
}

fn convert_format_2(mut json: Value) -> Option<Head> {
    let step = StepId { term: Term::NONE, number: json["next_file"].as_u64()?.checked_sub(1)? };
    let origin = json!({ "database": json["database"], "partitions": json["partitions"] });
    json["format"] = FORMAT.into();
    for stretch in json["stretches"].as_array_mut()? {
        let before_entries = stretch["entries"][0]["first"]["commit"].as_u64().map(|first| first.saturating_sub(1));
        let before_copies = stretch["copies"][0]["start_commit"].as_u64();
        stretch["start"] = before_entries.into_iter().chain(before_copies).min().unwrap_or_default().into();
        stretch["origin"] = origin.clone();
        for (list, stored) in [("copies", Stored::Copy(1)), ("entries", Stored::OldEntries)] {
            for file in stretch[list].as_array_mut()? {
                file["blocks"]["stored"] = json!(stored);
            }
        }
    }
    Some(Head { is_of_format_2: true, ..Head::of(serde_json::from_value(json).ok()?, step, Vec::new()) })
}
