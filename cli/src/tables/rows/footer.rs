//! Finds records that may be no data: totals, comments and closing notes.
//!
//! A key may well be called "total", so no such record is left out unasked. If the file ends with one, the import is refused. Weaker
//! signs only get a note: a label among ordinary rows, a blank line near the end, or a number that is the sum of only two others.

use super::cells::Cells;

/// The words with which spreadsheets and reports start or end the label of such a record.
const LABELS: &str = "total totals subtotal sub-total sum average count eof summe gesamt gesamtergebnis ergebnis totale totaal somme \
                      suma summa razem celkem toplam итого всего 合計 合计 总计 합계";
const LABEL_BYTES_MAX: usize = 40;
/// The most records after a blank line that pass for a footer.
const ROWS_MAX: u64 = 5;
/// Smaller numbers are often the sum of those above by chance.
const SUM_MIN: f64 = 10.0;
/// The columns whose numbers are added up.
const SUMS_MAX: usize = 32;

/// A run of such records.
struct Run {
    first: String,
    rows: u64,
}

#[derive(Default)]
pub struct Footers {
    rows: u64,
    /// Of each column so far; NaN if it has text.
    sums: Vec<f64>,
    /// The suspect records that no other has followed yet.
    trailing: Option<Run>,
    /// Whether one of those has a label, or the sum of more than two rows.
    is_trailing_footer: bool,
    /// The records with a label, or with only a sentence.
    labelled: Option<Run>,
    /// The records since the first blank line between two rows.
    after_gap: Option<Run>,
    gaps: u64,
}

/// Whether the record is a line such as `(2 rows)`, with this number. `psql` and `sqlcmd` end their output with one.
pub fn is_row_count(cells: &Cells, rows: u64) -> bool {
    let Some(text) = cells.bytes.trim_ascii().strip_prefix(b"(") else { return false };
    let ends = ["row)", "rows)", "row affected)", "rows affected)", "row(s) affected)"];
    cells.filled().count() == 1 && ends.iter().any(|end| text == format!("{rows} {end}").as_bytes())
}

fn has_label(cells: &Cells) -> bool {
    let mut filled = cells.filled();
    let Some(first) = filled.next().and_then(|first| str::from_utf8(first).ok()) else { return false };
    let is_sentence = cells.all.len() > 1 && filled.next().is_none() && first.contains(' ');
    if is_sentence || first.starts_with("# ") {
        return true;
    }
    if first.len() > LABEL_BYTES_MAX || first.contains(|c: char| c.is_ascii_digit()) && !first.contains(' ') {
        return false;
    }
    let text = first.trim_end_matches(':').to_lowercase();
    let ends = [text.split(' ').next(), text.rsplit(' ').next()];
    LABELS.split(' ').any(|label| ends.contains(&Some(label)))
}

fn extend(run: &mut Option<Run>, cells: &Cells) {
    run.get_or_insert_with(|| Run { first: cells.describe(), rows: 0 }).rows += 1;
}

impl Footers {
    /// Takes each record that is imported.
    pub fn add(&mut self, cells: &Cells) {
        let (has_sum, has_label) = (self.add_numbers(cells), has_label(cells));
        if has_label {
            extend(&mut self.labelled, cells);
        }
        match has_sum || has_label {
            true => extend(&mut self.trailing, cells),
            false => self.trailing = None,
        }
        self.is_trailing_footer = has_label || (has_sum && (self.is_trailing_footer || self.rows > 2));
        self.gaps += u64::from(cells.follows_blank && self.rows > 0);
        if self.gaps == 1 {
            extend(&mut self.after_gap, cells);
        }
        self.rows += 1;
    }

    /// Returns whether a number of the record is the sum of those above it.
    fn add_numbers(&mut self, cells: &Cells) -> bool {
        let (width, mut has_sum) = (cells.all.len().min(SUMS_MAX), false);
        self.sums.resize(self.sums.len().max(width), 0.0);
        for (at, sum) in self.sums[..width].iter_mut().enumerate().filter(|(_, sum)| !sum.is_nan()) {
            let text = cells.text(at).unwrap_or_default().trim();
            let number = if text.is_empty() { 0.0 } else { text.parse().unwrap_or(f64::NAN) };
            has_sum |= self.rows >= 2 && number.abs() >= SUM_MIN && (number - *sum).abs() < 0.005;
            *sum += number;
        }
        has_sum
    }

    /// The refusal, or else any note for the report, once all records are added. `skipped` further records are left out already.
    pub fn check(self, skipped: usize) -> Result<Option<String>, String> {
        let is_footer = |run: &Run| run.rows <= ROWS_MAX && 2 * run.rows <= self.rows;
        let after_gap = self.after_gap.filter(|run| self.gaps == 1 && is_footer(run));
        let trailing = self.trailing.filter(|run| run.rows <= ROWS_MAX);
        // A file in which all rows look like that has no footer.
        let is_refused = self.is_trailing_footer && trailing.as_ref().is_some_and(|run| run.rows < self.rows);
        let footer = after_gap.into_iter().chain(trailing).max_by_key(|run| run.rows);
        let (run, remedy) = match (footer, self.labelled) {
            (Some(footer), labelled) if labelled.as_ref().is_none_or(|labelled| labelled.rows <= footer.rows) => {
                let remedy = format!("use --skip-footer {}", skipped as u64 + footer.rows);
                (footer, remedy)
            }
            (_, Some(labelled)) => (labelled, "remove such lines from the file".to_owned()),
            (_, None) => return Ok(None),
        };
        let (what, count) = match run.rows {
            1 => (format!("{} looks like a total or a note", run.first), "counts as a row"),
            rows => (format!("{} and {} more look like totals or notes", run.first, rows - 1), "count as rows"),
        };
        if is_refused {
            return Err(format!("{what}: if that is no data, {remedy}, and otherwise use --keep-totals"));
        }
        Ok(Some(format!(
            "{what}, and {count}. If that is no data, {remedy}; `seriatim tables delete` removes an imported key"
        )))
    }
}
