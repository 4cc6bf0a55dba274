//! A first pass over a zipped workbook, for what calamine does not tell, and for what it would need too much memory.

use std::io::{self, BufReader, Cursor, Read};

use calamine::Dimensions;
use quick_xml::events::{BytesStart, Event};
use seriatim_core::text::quote;
use zip::ZipArchive;

use super::damaged;

/// The most bytes of a part that is read into memory whole, such as the texts of all sheets.
const PART_BYTES_MAX: u64 = 256 << 20;
/// An OpenDocument sheet takes memory for every cell up to its last row and column, and says in a few bytes that a cell repeats.
/// The sheets may span this many cells, or this many for each cell that the file spells out.
const SPANNED_CELLS_MAX: u64 = 1 << 22;
const SPANNED_PER_WRITTEN_CELL: u64 = 16;

#[derive(Default)]
pub struct Survey {
    /// The workbook asks to be calculated when it is opened. Libraries do that, and store 0 as the result of each formula.
    pub is_uncalculated: bool,
    /// Only for OpenDocument.
    sheets: Vec<SheetSurvey>,
    written_cells: u64,
}

/// The findings in one sheet. Rows and columns count from 0.
#[derive(Default)]
pub struct SheetSurvey {
    name: String,
    pub merges: Vec<Dimensions>,
    /// The row and the column of each formula without a result, in the order of the rows.
    pub uncalculated: Vec<(u32, u32)>,
    /// The first of the equal rows that are being read, the row after them, and the next column.
    row: u32,
    next_row: u32,
    column: u32,
    /// The rows and the columns up to the last cell that is not empty.
    height: u32,
    width: u32,
}

impl Survey {
    /// Refuses a workbook that is too large. The old format .xls is not zipped, and has no findings.
    pub fn of(workbook: &[u8]) -> Result<Survey, String> {
        let mut survey = Survey::default();
        let Ok(mut archive) = ZipArchive::new(Cursor::new(workbook)) else { return Ok(survey) };
        for index in 0..archive.len() {
            let part = archive.by_index(index).map_err(damaged)?;
            let name = part.name().map_err(damaged)?.to_ascii_lowercase();
            let is_in_memory = ["sharedstrings.", "styles."].iter().any(|word| name.contains(word));
            let mut part = part.take(PART_BYTES_MAX);
            let read = match name.as_str() {
                "xl/workbook.xml" | "content.xml" => survey.read(&mut part),
                _ if is_in_memory => io::copy(&mut part, &mut io::sink()).map(drop).map_err(damaged),
                _ => continue,
            };
            if part.limit() == 0 {
                let (name, mib) = (quote(&name), PART_BYTES_MAX >> 20);
                return Err(format!("the part {name} of the workbook has over {mib} MiB: save the sheet as CSV"));
            }
            read?;
        }
        let spanned = survey.sheets.iter().map(|sheet| u64::from(sheet.height) * u64::from(sheet.width));
        let spanned = spanned.fold(0, u64::saturating_add);
        if spanned > SPANNED_CELLS_MAX.max(SPANNED_PER_WRITTEN_CELL * survey.written_cells) {
            return Err(format!(
                "the sheets span {spanned} cells, most of which are empty or repeated: save the sheet as .xlsx or CSV"
            ));
        }
        Ok(survey)
    }

    pub fn sheet(&self, name: &str) -> Option<&SheetSurvey> {
        self.sheets.iter().find(|sheet| sheet.name == name)
    }

    fn read(&mut self, part: impl Read) -> Result<(), String> {
        let (mut xml, mut buffer) = (quick_xml::Reader::from_reader(BufReader::new(part)), Vec::new());
        loop {
            buffer.clear();
            match xml.read_event_into(&mut buffer).map_err(damaged)? {
                Event::Start(element) | Event::Empty(element) => self.note(&element)?,
                Event::Eof => return Ok(()),
                _ => {}
            }
        }
    }

    fn note(&mut self, element: &BytesStart<'_>) -> Result<(), String> {
        match (element.local_name().as_ref(), self.sheets.last_mut()) {
            ("calcPr", _) => {
                self.is_uncalculated = matches!(attribute(element, "fullCalcOnLoad")?.as_deref(), Some("1" | "true"));
            }
            ("table", _) => {
                let name = attribute(element, "table:name")?.unwrap_or_default();
                self.sheets.push(SheetSurvey { name, ..SheetSurvey::default() });
            }
            ("table-row", Some(sheet)) => {
                (sheet.row, sheet.column) = (sheet.next_row, 0);
                sheet.next_row = sheet.row.saturating_add(count(element, "table:number-rows-repeated")?);
            }
            ("table-cell" | "covered-table-cell", Some(sheet)) => {
                self.written_cells += 1;
                sheet.note_cell(element)?;
            }
            _ => {}
        }
        Ok(())
    }
}

impl SheetSurvey {
    fn note_cell(&mut self, cell: &BytesStart<'_>) -> Result<(), String> {
        let start = (self.row, self.column);
        self.column = self.column.saturating_add(count(cell, "table:number-columns-repeated")?);
        let end = (
            start.0.saturating_add(count(cell, "table:number-rows-spanned")? - 1),
            start.1.saturating_add(count(cell, "table:number-columns-spanned")? - 1),
        );
        if end != start {
            self.merges.push(Dimensions { start, end });
        }
        let (has_value, has_formula) =
            (attribute(cell, "office:value-type")?.is_some(), attribute(cell, "table:formula")?.is_some());
        if has_value || has_formula {
            (self.height, self.width) = (self.next_row, self.width.max(self.column));
        }
        if has_formula && !has_value {
            self.uncalculated.push(start);
        }
        Ok(())
    }
}

fn attribute(element: &BytesStart<'_>, name: &str) -> Result<Option<String>, String> {
    let Some(found) = element.try_get_attribute(name).map_err(damaged)? else { return Ok(None) };
    Ok(Some(quick_xml::escape::unescape(&found.value).map_err(damaged)?.into_owned()))
}

/// A number of rows or columns, which is 1 unless the element has another.
fn count(element: &BytesStart<'_>, name: &str) -> Result<u32, String> {
    let count = attribute(element, name)?.map(|count| count.parse::<u32>()).transpose().map_err(damaged)?;
    Ok(count.unwrap_or(1).max(1))
}
