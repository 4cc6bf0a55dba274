//! A table server, as its admin port shows it.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;
use seriatim_client::ClientOptions;
use seriatim_client::tables::Tables;
use seriatim_kit::{Ports, Process, open_log, wait_until};

use crate::common::{Ended, Served, command, http};

/// A table server whose log is in a file. It is killed when this is dropped.
pub struct Observed {
    pub process: Process,
    pub home: PathBuf,
    pub address: String,
    pub admin: String,
}

impl Observed {
    pub fn start(home: &Path, flags: &str) -> Observed {
        Observed::start_by(home, flags, |serve| serve)
    }

    /// `wrap` returns the command that runs the given command of the server.
    pub fn start_by(home: &Path, flags: &str, wrap: impl FnOnce(Command) -> Command) -> Observed {
        let small = "--conflict-index-mb 4 --open-max 64 --no-busy-poll";
        let mut serve =
            wrap(command(&format!("tables serve --listen 127.0.0.1:0 --admin 127.0.0.1:0 {small} {flags}")));
        serve.current_dir(home).stderr(open_log(&home.join("server.log")).unwrap());
        let (process, Ports { client, admin, .. }) = seriatim_kit::serve(&mut serve, &home.join("ports")).unwrap();
        Observed { process, home: home.to_owned(), address: client, admin: admin.unwrap() }
    }

    pub fn open(&self, token: Option<&str>) -> Tables {
        let options = ClientOptions { token: token.map(Into::into), ..ClientOptions::default() };
        Tables::open(self.address.as_str(), options).unwrap()
    }

    /// The status code and the body of a reply of the admin port.
    pub fn ask(&self, request: &str, token: Option<&str>) -> (u16, String) {
        let authorization = format!("authorization: Bearer {}", token.unwrap_or_default());
        let (head, body) = http(&self.admin, request, &["x-seriatim: 1", &authorization]);
        (head.split(' ').nth(1).unwrap().parse().unwrap(), body)
    }

    pub fn json(&self, path: &str, token: Option<&str>) -> Value {
        self.ask(&format!("GET {path}"), token).1.parse().unwrap()
    }

    pub fn metrics(&self) -> BTreeMap<String, f64> {
        samples(&self.ask("GET /metrics", None).1)
    }

    pub fn has_alarm(&self, name: &str) -> bool {
        self.metrics()[&format!("seriatim_alarm{{name=\"{name}\"}}")] == 1.0
    }

    pub fn lines_with(&self, words: &str) -> Vec<String> {
        let log = fs::read_to_string(self.home.join("server.log")).unwrap();
        log.lines().filter(|line| line.contains(words)).map(str::to_owned).collect()
    }

    pub fn run(&self, line: &str) -> Ended {
        Ended::after(command(line).current_dir(&self.home))
    }
}

/// The samples of a page of metrics, by their names with their labels.
pub fn samples(page: &str) -> BTreeMap<String, f64> {
    let lines = page.lines().filter(|line| !line.starts_with('#') && !line.starts_with("seriatim_server_info"));
    let sample = |line: &str| line.rsplit_once(' ').map(|(name, value)| (name.to_owned(), value.parse().unwrap()));
    lines.filter_map(sample).collect()
}

pub fn field_names(object: &Value) -> BTreeSet<String> {
    object.as_object().unwrap().keys().cloned().collect()
}

/// Checks that a table server has all that `seriatim serve` has on its admin port, and that the figures move.
pub fn assert_has_whole_sequencer(server: &Observed) {
    let sequencer = Served::start(&["--dev", "--conflict-index-mb", "4"]);
    let ours = server.metrics();
    let theirs = samples(&sequencer.http("GET /metrics", &[]).1);
    let missing = Vec::from_iter(theirs.keys().filter(|name| !ours.contains_key(*name)));
    assert!(missing.is_empty(), "`tables serve` lacks {missing:?}");
    let mut their_fields = field_names(&sequencer.http("GET /status", &[]).1.parse().unwrap());
    let our_status = server.json("/status", None);
    // These belong to the process, and not to its sequencer.
    for field in ["volume", "access"] {
        assert!(their_fields.remove(field) && field_names(&our_status).contains(field));
    }
    assert_eq!(field_names(&our_status["sequencer"]), their_fields);
    let (_, not_found) = sequencer.http("GET /nothing", &[]);
    let routes = not_found.trim_end().split_once("try ").unwrap().1.split(", ");
    for route in routes.chain(["/readyz?write=1"]) {
        assert_eq!(server.ask(&format!("GET {route}"), None).0, 200, "{route}");
    }

    server.open(None).run(|tx| tx.put("t", "k", "v")).unwrap();
    let moving = [
        "seriatim_leads",
        "seriatim_begun_transactions_total",
        "seriatim_committed_transactions_total",
        "seriatim_begin_seconds_count",
        "seriatim_commit_seconds_count",
        "seriatim_group_sync_seconds_count",
        "seriatim_group_records_count",
        "seriatim_log_written_bytes_total",
        "seriatim_feed_entries_total",
    ];
    for name in moving {
        wait_until(name, || server.metrics()[name] > 0.0);
    }
}
