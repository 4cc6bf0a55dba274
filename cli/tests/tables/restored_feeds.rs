//! What the readers of the feed, and running clients, find after `tables restore`.

use std::fs;
use std::path::Path;
use std::time::Duration;

use seriatim_client::tables::{Committed, ConsumeOptions, FeedFilter, FollowOptions, Follower, Selection, Tables, Tx};
use seriatim_client::{ClientOptions, Error, StoreName};
use seriatim_core::POINTERS_PER_MS;
use seriatim_core::feed::FeedPosition;
use seriatim_kit::{Port, Process, wait_until};
use seriatim_wire::tables::{Failure, FailureKind, FeedReason};

use crate::common::{Ended, command};

/// A table server that comes back at the same address.
struct Site {
    home: tempfile::TempDir,
    port: Port,
    server: Option<Process>,
}

impl Site {
    fn start() -> Site {
        let mut site = Site { home: tempfile::tempdir().unwrap(), port: Port::reserve().unwrap(), server: None };
        site.serve("data");
        site
    }

    fn home(&self) -> &Path {
        self.home.path()
    }

    fn serve(&mut self, data: &str) {
        self.server = None;
        let line =
            format!("tables serve --conflict-index-mb 4 --admin off --data {data} --listen {}", self.port.address());
        let served = seriatim_kit::serve(command(&line).current_dir(self.home()), &self.home().join("ports"));
        self.server = Some(served.unwrap().0);
    }

    fn run(&self, line: &str) -> Ended {
        Ended::after(command(&format!("tables {line}")).current_dir(self.home()))
    }

    fn back_up(&self, to: &str) {
        self.run(&format!("backup --to {to} --keep 7d --addr {}", self.port.address())).prints(0, "");
    }

    fn open(&self) -> Tables {
        Tables::open(self.port.address().to_string(), ClientOptions::default()).unwrap()
    }
}

fn order(db: &Tables, number: u8, attachment: &[u8]) {
    let placed = db.run(|tx| {
        tx.put("orders", [number], attachment)?;
        tx.emit("order placed", [number])
    });
    placed.unwrap();
}

fn bill(db: &Tables) -> Result<(), Error> {
    let invoice = |tx: &Tx, commit: &Committed| tx.add("invoices", &commit.messages[0].payload, 1);
    let (filter, options) = (FeedFilter::new().topic("order placed"), ConsumeOptions::default());
    db.consume(&StoreName::new("billing").unwrap(), &filter, options.until_idle(Duration::ZERO), invoice)
}

/// The orders that a follower gets, until it has the order `last`.
fn orders_up_to(last: u8, follower: &mut Follower) -> Vec<u8> {
    let mut orders = Vec::new();
    wait_until("the follower has the order", || {
        let commits = follower.poll(Duration::from_secs(1)).unwrap();
        orders.extend(commits.iter().map(|commit| commit.changes[0].key[0]));
        orders.contains(&last)
    });
    orders
}

/// The position in a feed error with the reason *restored*.
#[track_caller]
fn restored_at(error: Error) -> FeedPosition {
    match error {
        Error::Table(Failure { kind: FailureKind::Feed(FeedReason::Restored, at), .. }) => at.parse().unwrap(),
        error => panic!("{error:?}"),
    }
}

#[track_caller]
fn assert_one_invoice_each(db: &Tables, orders: u8) {
    let invoices = db.scan(&Selection::table("invoices")).unwrap();
    let found = Vec::from_iter(invoices.into_iter().map(|invoice| (invoice.key[0], invoice.value)));
    assert_eq!(found, Vec::from_iter((0..orders).map(|number| (number, 1_i64.to_be_bytes().to_vec()))));
}

#[test]
fn consumer_goes_on_after_two_restores_in_a_row() {
    let mut site = Site::start();
    let db = site.open();
    bill(&db).unwrap();
    order(&db, 0, b"");
    bill(&db).unwrap();
    // These orders precede the backup. Together they are more than the tail keeps, and each has several pieces.
    let attachment = vec![7; 3 << 20];
    (1..24).for_each(|number| order(&db, number, &attachment));
    site.back_up("first");
    order(&db, 24, b"");
    site.back_up("first");
    order(&db, 25, b"lost");

    site.run("restore first --to once").prints(0, "billing@consumer");
    site.serve("once");
    site.back_up("second");
    site.run("restore second --to twice").prints(0, "billing@consumer");
    site.serve("twice");
    let db = site.open();
    bill(&db).unwrap();
    assert_one_invoice_each(&db, 25);
    order(&db, 25, b"");
    site.serve("twice");
    bill(&db).unwrap();
    assert_one_invoice_each(&db, 26);
}

#[test]
fn followers_go_on_unless_they_have_seen_undone_commits() {
    let mut site = Site::start();
    let db = site.open();
    site.back_up("backup");
    let held = || FollowOptions { holder: StoreName::new("mailer").ok(), ..FollowOptions::default() };
    let [mut behind, mut ahead] = [(); 2].map(|()| db.follow(FollowOptions::default()).unwrap());
    let mut mailer = db.follow(held()).unwrap();
    order(&db, 0, b"");
    mailer.poll(Duration::from_secs(30)).unwrap();
    let acknowledged = mailer.position();
    mailer.acknowledge(acknowledged).unwrap();
    order(&db, 1, b"");
    site.back_up("backup");
    order(&db, 2, b"undone");
    assert_eq!(orders_up_to(2, &mut ahead), [0, 1, 2]);

    site.run("restore backup --to restored --replace").prints(0, "mailer");
    site.serve("restored");
    order(&db, 3, b"");
    assert_eq!(orders_up_to(3, &mut behind), [0, 1, 3]);
    assert_eq!(restored_at(ahead.poll(Duration::ZERO).unwrap_err()).csn.0, acknowledged.csn.0 + 1);
    // A holder cannot show what its follower has seen.
    let refusal = db.follow(held()).and_then(|mut mailer| mailer.poll(Duration::ZERO)).unwrap_err();
    assert_eq!(restored_at(refusal).csn, acknowledged.csn);
    let mut mailer = db.follow(FollowOptions { after: Some(acknowledged), ..held() }).unwrap();
    assert_eq!(orders_up_to(3, &mut mailer), [1, 3]);
}

#[test]
fn restore_that_lacks_a_readers_commits_exits_with_3() {
    let site = Site::start();
    let db = site.open();
    bill(&db).unwrap();
    order(&db, 0, b"not billed");
    site.back_up("backup");
    site.run("restore backup --dry-run").prints(0, "no damage found");
    // The second step has the commits from before the copy, which only the consumer needs.
    for file in fs::read_dir(site.home().join("backup")).unwrap().map(Result::unwrap) {
        let name = file.file_name().into_string().unwrap();
        if name.starts_with("entries-000000000002") || name.starts_with("merged-000000000002") {
            fs::write(file.path(), b"damaged").unwrap();
        }
    }
    site.run("restore backup --dry-run").prints(3, "the rows are intact");
    site.run("restore backup --to restored").prints(3, "must copy again");
    site.run("export --data restored --table orders").prints(0, "not billed");
}

#[test]
fn replacement_hands_out_no_pointer_of_a_lost_commit() {
    let site = Site::start();
    site.back_up("backup");
    let end_ms = site.run("backups backup -o json").ok()["ranges"][0]["to_ms"].as_u64().unwrap();
    site.run("restore backup --to restored --replace").prints(0, "");
    let restored = seriatim_kv::Db::open(site.home().join("restored")).unwrap();
    let first = restored.run_with(Default::default(), |_| Ok(())).unwrap().tx;
    assert!(first.ms_since_epoch() >= end_ms + 5_000, "{first} is not after the lag of the backup");
}

/// With a slow clock, a restored database passes through milliseconds in which the original has begun transactions.
#[test]
fn restored_database_uses_another_part_of_each_millisecond() {
    let mut site = Site::start();
    site.back_up("backup");
    site.server = None;
    site.run("restore backup --to restored").prints(0, "");
    let numbers_in_milliseconds = |directory: &str| {
        let db = seriatim_kv::Db::open(site.home().join(directory)).unwrap();
        let begin = || db.run_with(Default::default(), |_| Ok(())).unwrap().tx;
        let first = begin();
        wait_until("the pointers follow the clock", || begin().ms_since_epoch() > first.ms_since_epoch());
        [first, begin()].map(|tx| tx.0 % POINTERS_PER_MS)
    };
    let (original, restored) = (numbers_in_milliseconds("data"), numbers_in_milliseconds("restored"));
    assert!(original.iter().all(|number| *number < 100_000), "{original:?}");
    assert!(restored.iter().all(|number| *number >= 100_000), "{restored:?}");
}

#[test]
fn running_client_accepts_only_a_declared_replacement() {
    let mut site = Site::start();
    let db = site.open();
    order(&db, 0, b"paid");
    site.back_up("backup");
    site.run("restore backup --to copy").prints(0, "this is a copy");
    site.run("restore backup --to replacement --replace").prints(0, "it replaces the original");
    site.run("restore backup --to abandoned --replace").prints(0, "--backup-to backup");
    site.serve("copy");
    let refusal = db.get("orders", [0]).unwrap_err().to_string();
    assert!(refusal.contains("restart the application"), "{refusal}");
    site.serve("replacement");
    assert_eq!(db.get("orders", [0]).unwrap().unwrap(), b"paid");

    // The backup goes on, and a replacement of the replacement is accepted too.
    order(&db, 1, b"later");
    site.back_up("backup");
    site.run("backup --data abandoned --to backup").fails(1, "--take-over");
    site.run("restore backup --to third --replace").prints(0, "");
    site.serve("third");
    assert_eq!(db.get("orders", [1]).unwrap().unwrap(), b"later");
}
