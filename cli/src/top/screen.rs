//! The screen layout: alarms, then charts of rates and latencies, then the oldest open transactions or the lists
//! of a table server.

use std::collections::VecDeque;

use ratatui::Frame;
use ratatui::layout::{Constraint, Layout, Rect};
use ratatui::style::{Color, Style, Stylize};
use ratatui::text::{Line, Span};
use ratatui::widgets::{Block, Paragraph, Row, Sparkline, Table, Wrap};
use seriatim_console::output::escape;
use seriatim_values::format::duration;

use super::panels;
use super::reading::{Oldest, Reading, Status, rate, time};

/// Readings that are kept: as many as a wide terminal has columns.
const KEPT: usize = 400;

/// A chart's title, its colour, and the value to plot for each reading.
type Chart = (String, Color, fn(&Reading) -> u64);

/// The displayed state.
pub struct Screen {
    admin: String,
    readings: VecDeque<Reading>,
    status: Option<Status>,
    oldest: Vec<Oldest>,
    /// The error of the last sample, if it failed.
    missed: Option<String>,
    colours: bool,
}

impl Screen {
    pub fn new(admin: &str) -> Screen {
        let colours = std::env::var_os("NO_COLOR").is_none_or(|no| no.is_empty());
        let (admin, readings, oldest) = (admin.to_owned(), VecDeque::new(), Vec::new());
        Screen { admin, readings, status: None, oldest, missed: None, colours }
    }

    pub fn show(&mut self, reading: Reading, status: &Status, oldest: Vec<Oldest>) {
        if self.readings.len() == KEPT {
            self.readings.pop_front();
        }
        self.readings.push_back(reading);
        (self.status, self.oldest, self.missed) = (Some(status.clone()), oldest, None);
    }

    /// Records a failed sample; the previous data stays on screen.
    pub fn miss(&mut self, why: String) {
        self.missed = Some(why);
    }

    pub fn draw(&self, frame: &mut Frame<'_>) {
        let Some(status) = &self.status else {
            return frame.render_widget(Paragraph::new(format!("sampling {} …", self.admin)), frame.area());
        };
        let warnings = self.warnings(status);
        let width = usize::from(frame.area().width).max(1);
        let warned: usize = warnings.iter().map(|line| line.width().div_ceil(width)).sum();
        let members = status.cluster.as_ref().map_or(0, |cluster| cluster.members.len() as u16 + 2);
        let (charts, lists) = match status.tables {
            Some(_) => (Constraint::Length((frame.area().height / 8).max(2)), Constraint::Fill(1)),
            None => (Constraint::Min(8), Constraint::Length(self.oldest.len().min(10) as u16 + 3)),
        };
        let [head, alarms, charts, cluster, lists, foot] = Layout::vertical([
            Constraint::Length(2),
            Constraint::Length(warned as u16),
            charts,
            Constraint::Length(members),
            lists,
            Constraint::Length(1),
        ])
        .areas(frame.area());
        frame.render_widget(Paragraph::new(heading(status)), head);
        frame.render_widget(Paragraph::new(warnings).wrap(Wrap { trim: true }), alarms);
        self.draw_charts(frame, charts, status);
        draw_members(frame, cluster, status);
        match &status.tables {
            Some(tables) => panels::draw(frame, lists, &tables.panels(), self.colour(Color::Red).bold()),
            None => self.draw_oldest(frame, lists, status),
        }
        let hint = if status.tables.is_some() {
            "times are p50, p99 and p99.9; ~ is an estimate"
        } else if status.has_metrics() {
            "times are p50, p99 and p99.9"
        } else {
            "--admin adds latencies, syncs and conflicts"
        };
        frame.render_widget(Paragraph::new(format!("{hint}; press q to quit")).dim(), foot);
    }

    fn colour(&self, colour: Color) -> Style {
        if self.colours { Style::new().fg(colour) } else { Style::new() }
    }

    fn warnings(&self, status: &Status) -> Vec<Line<'_>> {
        let missed = self.missed.iter().map(|why| (why.clone(), "the data below is stale".to_owned()));
        let alarms = status.alarms.iter().map(|alarm| (alarm.what.clone(), alarm.next.clone()));
        let line = |(what, next): (String, String)| {
            Line::from(vec![
                Span::styled(escape(&what).into_owned(), self.colour(Color::Red).bold()),
                Span::raw(format!("; {}", escape(&next))),
            ])
        };
        missed.chain(alarms).map(line).collect()
    }

    fn draw_charts(&self, frame: &mut Frame<'_>, area: Rect, status: &Status) {
        let latest = self.readings.back().cloned().unwrap_or_default();
        let [p50, p99, p999] = latest.commit_us.map(time);
        let [sync_p50, sync_p99, _] = latest.sync_us.map(time);
        let mut charts: Vec<Chart> = vec![
            (
                format!("{} commits/s, {} begins/s", rate(latest.commits), rate(latest.begins)),
                Color::Green,
                |reading| reading.commits as u64,
            ),
            (format!("commit {p50}, {p99}, {p999}"), Color::Cyan, |reading| reading.commit_us[1].unwrap_or_default()),
            (
                format!("sync {sync_p50}, {sync_p99}; {:.0} commits each", latest.commits_per_sync),
                Color::Blue,
                |reading| reading.sync_us[1].unwrap_or_default(),
            ),
            (format!("{} conflicts/s", rate(latest.conflicts)), Color::Yellow, |reading| reading.conflicts as u64),
        ];
        if status.tables.is_some() {
            charts.truncate(2);
            charts[0].0 = format!("{} commits/s, {} conflicts/s", rate(latest.commits), rate(latest.conflicts));
        } else if !status.has_metrics() {
            charts.truncate(1);
            charts[0].0 = format!("{} commits/s", rate(latest.commits));
        }
        let rows = Layout::vertical(vec![Constraint::Fill(1); charts.len().div_ceil(2)]).split(area);
        for (row, pair) in rows.iter().zip(charts.chunks(2)) {
            let places = Layout::horizontal(vec![Constraint::Fill(1); pair.len()]).spacing(2).split(*row);
            for (place, (title, colour, value)) in places.iter().zip(pair) {
                // The newest value is on the right.
                let width = usize::from(place.width);
                let values = self.readings.iter().skip(self.readings.len().saturating_sub(width)).map(value);
                let values: Vec<u64> =
                    std::iter::repeat_n(0, width.saturating_sub(self.readings.len())).chain(values).collect();
                let chart = Sparkline::default().block(Block::new().title(title.as_str().bold())).data(values);
                frame.render_widget(chart.style(self.colour(*colour)), *place);
            }
        }
    }

    fn draw_oldest(&self, frame: &mut Frame<'_>, area: Rect, status: &Status) {
        let row = |open: &Oldest| {
            let label = open.label.clone().unwrap_or_else(|| "-".to_owned());
            escaped_row([open.tx.clone(), duration(open.age_ms), open.kind.clone(), label])
        };
        let widths = [Constraint::Length(20), Constraint::Length(12), Constraint::Length(6), Constraint::Min(10)];
        let title = match (self.oldest.is_empty(), status.gauges.get("open")) {
            (false, _) => "oldest open transactions",
            (true, Some(1..)) => "none listed: listing requires the leader and the role admin",
            (true, _) => "no open transactions",
        };
        let table = Table::new(self.oldest.iter().map(row), widths)
            .header(Row::new(["transaction", "age", "kind", "label"]).dim())
            .block(Block::new().title(title.bold()));
        frame.render_widget(table, area);
    }
}

fn escaped_row<const N: usize>(cells: [String; N]) -> Row<'static> {
    Row::new(cells.map(|cell| escape(&cell).into_owned()))
}

fn heading(status: &Status) -> Vec<Line<'static>> {
    let gauge = |name: &str| status.gauges.get(name).copied().unwrap_or_default();
    let role = match &status.cluster {
        None => String::new(),
        Some(cluster) if cluster.leads => format!(", member {} (leader)", cluster.me),
        Some(cluster) => format!(", member {} (follower)", cluster.me),
    };
    let durable = if status.durable { "" } else { "NOT DURABLE, " };
    let (version, address, up) = (escape(&status.version), escape(&status.address), duration(status.uptime_ms));
    let segments = status.gauges.get("log_segments").map_or(String::new(), |count| format!("segments {count}  "));
    let invalid = status.gauges.get("invalid").map_or(String::new(), |count| format!("invalid {count}  "));
    let backup = status.tables.as_ref().map_or(String::new(), |tables| format!("{}  ", tables.backup()));
    vec![
        Line::from(format!("seriatim {version} at {address}, up {up}{role}")).bold(),
        Line::from(format!(
            "open {}  {invalid}connections {}  {segments}{backup}{durable}{}",
            gauge("open"),
            gauge("connections"),
            escape(&status.storage)
        )),
    ]
}

fn draw_members(frame: &mut Frame<'_>, area: Rect, status: &Status) {
    let Some(cluster) = &status.cluster else { return };
    let row = |member: &super::reading::Member| {
        let behind = member.behind.map_or("-".to_owned(), |records| records.to_string());
        let leads = if member.leads { "leader" } else { "" };
        escaped_row([member.id.to_string(), member.client.clone(), member.role.clone(), leads.to_owned(), behind])
    };
    let widths = [20, 24, 8, 6, 10].map(Constraint::Length);
    let table = Table::new(cluster.members.iter().map(row), widths)
        .header(Row::new(["member", "client address", "role", "", "behind"]).dim());
    frame.render_widget(table, area);
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use ratatui::Terminal;
    use ratatui::backend::TestBackend;

    use super::super::reading::{Alarm, tests::status};
    use super::*;

    #[test]
    fn small_terminal_shows_the_lists_of_a_table_server_as_text() {
        let evil = "\u{1b}[2J\u{202e}";
        let database = serde_json::json!({
            "last_commit": 90,
            "stores": [{ "name": "bern", "state": "lost", "problem": "wiped", "position": 71, "lag_ms": 2500 }],
            "last_backup_age_ms": 65_000,
        });
        let table = |name: &str, rows: u64, accuracy: &str| serde_json::json!({ "name": name, "rows": rows, "bytes": rows * 100, "accuracy": accuracy, "age_ms": 0 });
        let details = serde_json::json!({
            "table_count": 40,
            "tables": [table(&format!("t{evil}"), 3, "counted"), table("orders", 1_234_567, "estimated")],
            "slow_after_ms": 5000,
            "open_transactions": [{ "label": format!("l{evil}"), "token": "shop", "age_ms": 7000, "waits_for": "client" }],
            "ended_slow_transactions": [],
            "contended_keys": [{ "table": "orders", "key": "\"next\"", "is_range": false, "conflicts": 9, "overestimate": 0 }],
            "consumers": [{ "name": "mailer", "dropped": true, "position": 4, "lag_ms": 0, "lag_bytes": 0 }],
            "queue_count": 1,
            "queues": [{ "name": format!("q{evil}"), "jobs": 71_234, "jobs_accuracy": "estimated", "oldest_due_ms": 125_000, "failed_attempts": 4 }],
        });
        let database = serde_json::from_value(database).unwrap();
        let details = Ok(serde_json::from_value(details).unwrap());
        let mut sampled = status(0, &[]);
        sampled.tables = Some(Box::new(super::super::tables::TableReport { database, details }));
        let mut screen = Screen::new("127.0.0.1:7651");
        screen.show(Reading::default(), &sampled, Vec::new());
        let draw = |width, height| {
            let mut terminal = Terminal::new(TestBackend::new(width, height)).unwrap();
            terminal.draw(|frame| screen.draw(frame)).unwrap();
            terminal.backend().to_string()
        };
        let expected = [
            "last backup 1 min 5 s ago",
            "table (2 of 40)",
            "~1200000",
            "~118 MiB",
            r"t\u{1b}[2J\u{202e}",
            r"l\u{1b}[2J",
            "shop",
            "next",
            "dropped",
            r"q\u{1b}[2J",
            "~71000",
            "2 min 5 s",
            "lost: wiped",
        ];
        for shown in [draw(80, 24), draw(200, 50)] {
            assert!(!shown.contains(['\u{1b}', '\u{202e}']));
            expected.iter().for_each(|text| assert!(shown.contains(text), "{text} is missing:\n{shown}"));
        }
        for (width, height) in [(1, 1), (20, 7)] {
            draw(width, height);
        }
    }

    #[test]
    fn small_terminal_shows_alarms_rates_and_transactions() {
        let before = status(0, &[(Some(400), 0), (None, 0)]);
        let mut after = status(50_000, &[(Some(400), 50_000), (None, 0)]);
        after.alarms.push(Alarm { what: "the disk is full".to_owned(), next: "free space".to_owned() });
        let mut screen = Screen::new("127.0.0.1:7601");
        let old = Oldest {
            tx: "17".to_owned(),
            label: Some("nightly\u{1b}".to_owned()),
            kind: "long".to_owned(),
            age_ms: 65_000,
        };
        screen.show(Reading::between(&before, &after, Duration::from_secs(1)), &after, vec![old]);
        screen.miss("no answer".to_owned());
        let mut terminal = Terminal::new(TestBackend::new(80, 24)).unwrap();
        terminal.draw(|frame| screen.draw(frame)).unwrap();
        let shown = terminal.backend().to_string();
        for text in [
            "50 k commits/s",
            "commit 400 µs, 400 µs",
            "the disk is full; free space",
            "no answer",
            r"nightly\u{1b}",
            "1 min 5 s",
            "open 3",
        ] {
            assert!(shown.contains(text), "{text} is missing:\n{shown}");
        }
    }
}
