//! Lists that share the height of the screen. All their text is escaped here.

use ratatui::Frame;
use ratatui::layout::{Constraint, Layout, Rect};
use ratatui::style::{Style, Stylize};
use ratatui::text::Line;
use ratatui::widgets::{Paragraph, Row, Table};
use seriatim_console::output::escape;

/// From this width on, the lists are in two columns.
const TWO_COLUMNS_FROM: u16 = 150;

/// A list with a header. Its first column is text, and has the list's title as its name.
pub struct Panel {
    title: String,
    further_columns: Vec<Column>,
    entries: Vec<Entry>,
    /// The number of entries that exist, of which the server may have sent only a part.
    total: usize,
    /// The text that an empty list shows.
    none: String,
}

#[derive(Clone, Copy)]
pub struct Column {
    name: &'static str,
    /// The width of a column of numbers. Columns of text share the rest.
    width: Option<u16>,
}

pub struct Entry {
    /// A single cell takes the whole line.
    pub cells: Vec<String>,
    pub is_alarming: bool,
}

impl Column {
    pub fn text(name: &'static str) -> Column {
        Column { name, width: None }
    }

    pub fn number(name: &'static str, width: u16) -> Column {
        Column { name, width: Some(width) }
    }

    fn line(&self, text: &str) -> Line<'static> {
        let line = Line::from(escape(text).into_owned());
        if self.width.is_some() { line.right_aligned() } else { line }
    }
}

impl Entry {
    pub fn alarm(text: String) -> Entry {
        Entry { cells: vec![text], is_alarming: true }
    }
}

impl Panel {
    pub fn new(title: &str, further_columns: &[Column], entries: Vec<Entry>, none: &str) -> Panel {
        let (title, further_columns, none) = (title.to_owned(), further_columns.to_vec(), none.to_owned());
        Panel { title, further_columns, total: entries.len(), entries, none }
    }

    pub fn of_total(self, total: usize) -> Panel {
        Panel { total: total.max(self.total), ..self }
    }

    /// The lines that would show everything: the header, the entries, and an empty line.
    fn lines_wanted(&self) -> usize {
        self.entries.len().max(1) + 2
    }

    fn draw(&self, frame: &mut Frame<'_>, area: Rect, alarm_style: Style) {
        let mut lines = area.rows();
        let Some(header) = lines.next() else { return };
        let columns = Vec::from_iter([Column::text("")].into_iter().chain(self.further_columns.iter().copied()));
        let widths =
            Vec::from_iter(columns.iter().map(|column| column.width.map_or(Constraint::Fill(1), Constraint::Length)));
        let shown = self.entries.len().min(usize::from(area.height) - 1);
        let title = match shown < self.total {
            true => format!("{} ({shown} of {})", self.title, self.total),
            false => self.title.clone(),
        };
        let names = self.further_columns.iter().map(|column| column.line(column.name).dim());
        let names = Row::new([Line::from(title).bold()].into_iter().chain(names));
        frame.render_widget(Table::new([names], widths.clone()), header);
        if self.entries.is_empty()
            && let Some(line) = lines.next()
        {
            frame.render_widget(Paragraph::new(escape(&self.none).into_owned()).dim(), line);
        }
        for (entry, line) in self.entries.iter().zip(lines) {
            let style = if entry.is_alarming { alarm_style } else { Style::new() };
            let row = Row::new(columns.iter().zip(&entry.cells).map(|(column, cell)| column.line(cell)));
            let widths = if entry.cells.len() == 1 { vec![Constraint::Fill(1)] } else { widths.clone() };
            frame.render_widget(Table::new([row.style(style)], widths), line);
        }
    }
}

/// Draws the lists below each other, and on a wide screen in two columns.
pub fn draw(frame: &mut Frame<'_>, area: Rect, panels: &[Panel], alarm_style: Style) {
    let sides = if area.width >= TWO_COLUMNS_FROM { 2 } else { 1 };
    let places = Layout::horizontal(vec![Constraint::Fill(1); sides]).spacing(2).split(area);
    for (side, place) in places.iter().enumerate() {
        let panels = Vec::from_iter(panels.iter().skip(side).step_by(sides));
        let wanted = Vec::from_iter(panels.iter().map(|panel| panel.lines_wanted()));
        let mut top = place.y;
        for (panel, height) in panels.into_iter().zip(share_lines(&wanted, place.height)) {
            panel.draw(frame, Rect { y: top, height, ..*place }, alarm_style);
            top += height;
        }
    }
}

/// Gives each list one line after the other, until each has what it wants or no line is left.
fn share_lines(wanted: &[usize], mut left: u16) -> Vec<u16> {
    let mut heights = vec![0; wanted.len()];
    for line in 0..usize::from(left) {
        for (height, wanted) in heights.iter_mut().zip(wanted) {
            if line < *wanted && left > 0 {
                *height += 1;
                left -= 1;
            }
        }
    }
    heights
}
