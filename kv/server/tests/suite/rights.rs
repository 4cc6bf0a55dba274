//! Limited tokens: a table of every request against every kind of token, and what happens to them over time.
//!
//! `rights/probes.rs` has the requests, and `rights/site.rs` the server with its tokens.

mod probes;
mod site;

use seriatim_client::tables::{FollowOptions, Tables};
use seriatim_client::{Client, ClientOptions, Token};
use seriatim_kv::running::RunningServer;
use seriatim_tables::RightsCheck::{
    self, Add, ConflictLabel, Count, Delete, Emit, EmptyCommits, FeedChanges, FeedMessages, Get, Put, Queue,
    Reservation, Scan, Set, StoreMessage, TableList,
};
use seriatim_wire::tables::FollowAction::{Acknowledge, FirstCopy, Open, Poll, Remove};
use seriatim_wire::tables::{Action, Expected, FailureKind, Part, Selector, Target, Write};

use self::probes::*;
use self::site::{Caller, Consumer, Site, TOKENS, tokens};
use crate::support::{ANY_TOTAL, ascending, keys, new, once, whole};

/// One line of the table.
struct Row {
    what: &'static str,
    /// The tokens for which the probe is true: each has its first letter at its place in [`TOKENS`], or else a dot.
    expected: &'static str,
    /// The check without which the probe is true for a further token.
    check: Option<RightsCheck>,
    probe: fn(&mut Caller<'_>) -> bool,
}

const fn row(
    what: &'static str,
    expected: &'static str,
    check: Option<RightsCheck>,
    probe: fn(&mut Caller<'_>) -> bool,
) -> Row {
    Row { what, expected, check, probe }
}

/// The columns are the tokens admin, client, reader, shop and mailer.
const TABLE: &[Row] = &[
    row("put", "ac.s.", Some(Put), |c| commits(c, Write::Put("shop.carts", b"k", b"v"))),
    row("put to a readable", "ac...", Some(Put), |c| commits(c, Write::Put("prices", b"k", b"v"))),
    row("put beside the prefix", "ac...", Some(Put), |c| commits(c, Write::Put("shop", b"k", b"v"))),
    row("put with the begin", "ac...", Some(Put), |c| writes(c, Write::Put("users", b"k", b"v"))),
    row("put before a read", "ac...", Some(Put), writes_before_a_read),
    row("delete", "ac.s.", Some(Delete), |c| commits(c, Write::Delete("shop.carts", b"gone"))),
    row("delete of another", "ac...", Some(Delete), |c| commits(c, Write::Delete("users", b"gone"))),
    row("add", "ac.s.", Some(Add), |c| commits(c, Write::Add("shop.stock", b"k", 1))),
    row("add to another", "ac...", Some(Add), |c| commits(c, Write::Add("views", b"k", 1))),
    row("set", "ac.s.", Some(Set), |c| commits(c, Write::Set("shop.stock", b"k", 1))),
    row("set of another", "ac...", Some(Set), |c| commits(c, Write::Set("views", b"k", 1))),
    row("insert", "ac..m", Some(RightsCheck::Insert), |c| inserts(c, "sent")),
    row("insert as a writer", "ac.s.", Some(RightsCheck::Insert), |c| inserts(c, "shop.carts")),
    row("put as an inserter", "ac...", Some(Put), |c| commits(c, Write::Put("sent", b"k", b"v"))),
    row("learns a value by an insert", "ac...", Some(RightsCheck::FoundValue), learns_a_value_by_an_insert),
    row("expect", "acr..", Some(RightsCheck::Expect), |c| commits(c, Write::Expect("sent", b"no", Expected::Absent))),
    row("add within", "ac.s.", Some(Add), |c| commits(c, Write::AddWithin("shop.stock", b"k", 0, ANY_TOTAL))),
    row("add and get of another", "ac...", Some(Add), |c| commits(c, Write::AddAndGet("views", b"k", 0, ANY_TOTAL))),
    row("append", "ac..m", Some(RightsCheck::Insert), |c| commits(c, Write::Append("sent", b"", b""))),
    row("learns its own total", "ac.s.", None, |c| learns_a_total(c, true)),
    row("learns another's total", "ac...", Some(RightsCheck::Numbers), |c| learns_a_total(c, false)),
    row("emit", "ac.s.", Some(Emit), |c| commits(c, Write::Emit("mail", b"hi"))),
    row("emit as to a table", "ac...", Some(Emit), |c| commits(c, Write::Emit("shop.carts", b"hi"))),
    row("get of a writable", "acrs.", Some(Get), |c| reads(c, new(), Action::Get(keys("shop.carts", &["k"])))),
    row("get of a readable", "acrs.", Some(Get), |c| reads(c, new(), Action::Get(keys("prices", &["k"])))),
    row("get of another", "acr..", Some(Get), |c| reads(c, new(), Action::Get(keys("users", &["k"])))),
    row("single get", "acr..", Some(Get), |c| reads(c, once(), Action::Get(keys("users", &["k"])))),
    row("get in a spare", "acr..", Some(Get), reads_in_a_spare),
    row("count", "acrs.", Some(Count), |c| reads(c, new(), Action::Count(keys("shop.stock", &["k"])))),
    row("single count", "acr..", Some(Count), |c| reads(c, once(), Action::Count(keys("views", &["k"])))),
    row("scan", "acrs.", Some(Scan), |c| reads(c, new(), Action::Scan(whole("prices")))),
    row("scan of another", "acr..", Some(Scan), |c| reads(c, once(), Action::Scan(whole("users")))),
    row("query of readables", "acrs.", None, |c| queries(c, Part::Counters(keys("shop.stock", &["k"])))),
    row("query of values", "acr..", Some(RightsCheck::Query), |c| queries(c, Part::Values(keys("users", &["k"])))),
    row("query of a size", "acr..", Some(RightsCheck::Query), |c| queries(c, Part::Size(ascending(whole("users"))))),
    row("range delete", "ac.s.", Some(RightsCheck::DeleteRange), |c| deletes_range(c, "shop.carts")),
    row("range delete of a readable", "ac...", Some(RightsCheck::DeleteRange), |c| deletes_range(c, "prices")),
    row("drop", "ac.s.", Some(RightsCheck::Manage), |c| drops(c, "shop.carts")),
    row("drop of a readable", "ac...", Some(RightsCheck::Manage), |c| drops(c, "prices")),
    row("take", "ac.s.", Some(RightsCheck::Lease), |c| takes(c, "shop.jobs")),
    row("take of another", "ac...", Some(RightsCheck::Lease), |c| takes(c, "jobs")),
    row("cancel", "ac.s.", Some(RightsCheck::Lease), |c| cancels(c, "shop.jobs")),
    row("cancel of another", "ac...", Some(RightsCheck::Lease), |c| cancels(c, "jobs")),
    row("failed jobs of another", "acr..", Some(RightsCheck::Lease), |c| lists_failed_jobs(c, "jobs")),
    row("watch of a readable", "acrs.", Some(RightsCheck::Watch), |c| watches(c, "prices")),
    row("watch of another", "acr..", Some(RightsCheck::Watch), |c| watches(c, "users")),
    row("scan of an internal", "ac...", Some(RightsCheck::InternalTable), |c| {
        reads(c, once(), Action::Scan(whole("seriatim.idempotency")))
    }),
    row("claim", "ac.sm", Some(RightsCheck::Claim), claims),
    row("claim among writes", "ac.sm", Some(RightsCheck::Claim), claims_among_writes),
    row("rebuilds a writable", "ac.s.", None, |c| rebuilds(c, "shop.index")),
    row("rebuilds another", "ac...", Some(RightsCheck::Rebuild), |c| rebuilds(c, "index")),
    row("meets another's key", "ac...", Some(RightsCheck::IdempotencyOwner), meets_anothers_idempotency_key),
    row("filter names a readable", "acrs.", None, |c| filters(c, Selector::Prefix("prices", b""))),
    row("filter names another", "acr..", Some(RightsCheck::Selector), |c| filters(c, Selector::Tuple("users", b""))),
    row("filter names a topic", "ac..m", Some(RightsCheck::Selector), |c| filters(c, Selector::Topic("mail"))),
    row("abort", "acrsm", None, |c| ends_own(c, Action::Abort)),
    row("commit without writes", "acrsm", None, |c| ends_own(c, Action::Commit)),
    row("settle ends another's", "a....", Some(RightsCheck::Settle), |c| ends_anothers(c, Action::Settle)),
    row("commit ends another's", "a....", Some(RightsCheck::Settle), |c| ends_anothers(c, Action::Commit)),
    row("abort ends another's", ".....", None, |c| ends_anothers(c, Action::Abort)),
    row("get in another's", ".....", None, reads_in_anothers),
    row("list has a readable", "acrs.", Some(TableList), |c| lists(c, "prices")),
    row("list has another", "acr..", Some(TableList), |c| lists(c, "users")),
    row("open without a name", "acrsm", None, |c| follows(c, "", Open(""))),
    row("open", "ac.s.", Some(RightsCheck::Consumer), |c| follows(c, "shop-1", Open(""))),
    row("poll", "ac..m", Some(RightsCheck::Consumer), |c| follows(c, "mailer", Poll(0))),
    row("acknowledge", "ac..m", Some(RightsCheck::Consumer), acknowledges),
    row("first copy", "ac..m", Some(RightsCheck::Consumer), |c| follows(c, "mailer", FirstCopy(0))),
    row("get in a first copy", "acr..", Some(Get), reads_in_a_first_copy),
    row("remove", "ac..m", Some(RightsCheck::Consumer), |c| follows(c, "mailer", Remove)),
    row("feed has a readable", "acrs.", Some(FeedChanges), |c| feed_has(c, "prices")),
    row("feed has another", "acr..", Some(FeedChanges), |c| feed_has(c, "users")),
    row("feed has a topic", "ac..m", Some(FeedMessages), |c| feed_has(c, "mail")),
    row("feed has a commit", "acr..", Some(EmptyCommits), feed_has_commit_of_users),
    row("queues for a writable", "ac.s.", None, |c| queues_for(c, "shop.carts")),
    row("queues for a readable", "ac...", Some(Queue), |c| queues_for(c, "prices")),
    row("reserves its counter", "ac.s.", None, reserves_its_counter),
    row("reserves a readable", "ac...", Some(Reservation), reserves_a_read),
    row("learns winner's label", "ac...", Some(ConflictLabel), learns_the_winners_label),
    row("learns store's message", "ac...", Some(StoreMessage), learns_a_stores_message),
    // A copy brings whole tables into the cache, after which no read meets the damaged key.
    row("consumer copies a readable", "ac.s.", Some(RightsCheck::Consumer), |c| consumer_copies(c, "prices")),
    row("consumer copies another", "ac...", Some(FeedChanges), |c| consumer_copies(c, "users")),
    row("calls a store", "a....", Some(RightsCheck::StoreCall), calls_a_store),
    row("asks for the overview", "a....", Some(RightsCheck::Overview), asks_for_the_overview),
    row("speaks to the sequencer", "a....", Some(RightsCheck::Sequencer), speaks_to_the_sequencer),
    #[cfg(feature = "admin")]
    row("gets /details", "a....", Some(RightsCheck::Details), gets_the_details),
];

/// The outcome of a row's probe for each token, in the form of [`Row::expected`].
fn outcomes(site: &Site, row: &Row) -> String {
    let outcome = |token: &&str| if (row.probe)(&mut site.caller(token)) { token[..1].to_owned() } else { ".".into() };
    TOKENS.iter().map(outcome).collect()
}

#[test]
fn every_request_against_every_kind_of_token() {
    let site = Site::start(None);
    for row in TABLE {
        assert_eq!(outcomes(&site, row), row.expected, "{}", row.what);
    }
}

#[test]
fn table_notices_each_missing_check() {
    for &check in RightsCheck::ALL {
        let site = Site::start(Some(check));
        let mut rows = TABLE.iter().filter(|row| row.check == Some(check));
        assert!(rows.any(|row| outcomes(&site, row) != row.expected), "no row notices that {check:?} is missing");
    }
}

#[test]
fn refusal_names_the_way_out_and_nothing_of_the_table() {
    let site = Site::start(None);
    let mut shop = site.caller("shop");
    // The tables have values, have counters, and do not exist.
    let told = ["users", "views", "absent"].map(|table| {
        let refusal = shop.peer.step(new(), &[Write::Add(table, b"k", 1)], Action::Write).unwrap_err();
        refusal.message.replace(table, "T")
    });
    let expected = "token \"shop\" may not write to table \"T\": add `write=T` to its line in the table server's tokens \
                    file, and send the server SIGHUP";
    assert_eq!(told, [expected; 3]);
    assert_eq!(site.served.failures(), [("forbidden", 3)]);
    site.gate.replace(tokens("write=shop.* write=views"));
    site.caller("shop").peer.write(&[Write::Add("views", b"k", 1)]).unwrap();
}

#[test]
fn refusal_ends_the_transaction_with_its_allowed_writes() {
    let site = Site::start(None);
    let mut shop = site.caller("shop");
    let tx = shop.peer.begin(&[Write::Put("shop.carts", b"half", b"v")]);
    assert_eq!(shop.peer.commit(tx, &[Write::Delete("users", b"k")]).unwrap_err().kind, FailureKind::Forbidden);
    // The sequencer may not have the abort yet.
    let again = shop.peer.commit(tx, &[]).unwrap_err();
    assert!(matches!(again.kind, FailureKind::Again | FailureKind::Lost), "{again}");
}

#[test]
fn new_right_reaches_an_open_transaction() {
    let site = Site::start(None);
    let mut shop = site.caller("shop");
    let tx = shop.peer.begin(&[Write::Put("shop.carts", b"k", b"v")]);
    site.gate.replace(tokens("write=* emit=* consumers=*"));
    seriatim_kit::wait_until("the connection has the right", || lists(&mut shop, "users"));
    shop.peer.commit(tx, &[Write::Put("users", b"k", b"v")]).unwrap();
}

#[test]
fn lost_right_ends_open_writes_and_keeps_past_outcomes() {
    let site = Site::start(None);
    let mut shop = site.caller("shop");
    let put = [Write::Put("shop.carts", b"k", b"v")];
    let committed = shop.peer.write(&put).unwrap();
    shop.peer.begin(&put);
    site.gate.replace(tokens("read=shop.*"));
    seriatim_kit::wait_until("the open transaction is aborted", || site.served.counts.abandoned.get() == 1);
    let mut shop = site.caller("shop");
    assert_eq!(shop.peer.commit(committed.0, &put).unwrap(), committed, "a commit whose reply was lost");
    assert_eq!(shop.peer.write(&put).unwrap_err().kind, FailureKind::Forbidden);
}

#[test]
fn lagging_consumer_gets_a_stand_in_for_withheld_commits() {
    let site = Site::start(None);
    let (mut admin, mut mailer) = (site.caller("admin"), site.caller("mailer"));
    let mut consumer = Consumer::open(&mut mailer.peer, "mailer");
    let mut write_withheld = || admin.peer.write(&[Write::Put("users", b"k", &[0; 300_000])]).unwrap();
    let lag = || site.holders().into_iter().find(|holder| holder.name.as_str() == "mailer").unwrap().bytes;
    site.caller("shop").peer.write(&[Write::Emit("mail", b"hi")]).unwrap();
    write_withheld();
    let shown = consumer.ask(&mut mailer.peer, Poll(0)).unwrap().remove(0);
    assert_eq!(shown.names, ["mail"]);
    consumer.ask(&mut mailer.peer, Acknowledge(&shown.position)).unwrap();

    let stand_in = consumer.ask(&mut mailer.peer, Poll(0)).unwrap().remove(0);
    assert!(stand_in.names.is_empty() && stand_in.position == consumer.position);
    assert!(consumer.ask(&mut mailer.peer, Poll(0)).unwrap().is_empty(), "the stand-in is not repeated");
    assert!(lag() > 300_000, "the feed keeps all that follows the position which the consumer may have stored");
    consumer.ask(&mut mailer.peer, Open(&shown.position)).unwrap();
    let stand_in = consumer.ask(&mut mailer.peer, Poll(0)).unwrap().remove(0);
    consumer.ask(&mut mailer.peer, Acknowledge(&stand_in.position)).unwrap();
    assert_eq!(lag(), 0);
}

#[test]
fn no_consumer_can_acknowledge_for_a_store() {
    let site = Site::start(None);
    let store = site.holders().remove(0).name;
    let mut client = site.caller("client");
    let mut consumer = Consumer::open(&mut client.peer, "");
    consumer.holder = store.as_str().to_owned();
    let end = consumer.position.clone();
    let refusal = consumer.ask(&mut client.peer, Acknowledge(&end)).unwrap_err();
    assert!(refusal.message.contains("wrong kind"), "{refusal}");
}

#[test]
fn commit_has_its_tokens_name_for_a_client_that_asks() {
    let site = Site::start(None);
    let options = ClientOptions { token: Some(Token::from("reader")), ..ClientOptions::default() };
    let mut follower = Tables::open(site.served.address, options).unwrap().follow(FollowOptions::default()).unwrap();
    let mut earlier_release = site.caller("reader");
    let mut consumer = Consumer::open(&mut earlier_release.peer, "");
    let mut shop = site.caller("shop");
    let labelled = Target::New(seriatim_wire::tables::Begin { label: " admin", ..Default::default() });
    let (tx, _) = shop.peer.step(labelled, &[], Action::Write).unwrap();
    shop.peer.commit(tx, &[Write::Put("shop.carts", b"k", b"v")]).unwrap();
    let commit = follower.poll(seriatim_kit::TIMEOUT).unwrap().remove(0);
    assert_eq!((commit.token_name.as_str(), commit.label.as_str(), commit.changes.len()), ("shop", " admin", 1));
    assert_eq!(consumer.ask(&mut earlier_release.peer, Poll(0)).unwrap()[0].position, commit.position.to_string());
}

#[test]
fn commit_of_an_operators_command_has_its_tokens_name() {
    let site = Site::start(None);
    let options = || ClientOptions { token: Some(Token::from("admin")), ..ClientOptions::default() };
    let tables = Tables::open(site.served.address, options()).unwrap();
    let mut follower = tables.follow(FollowOptions::default()).unwrap();
    let sequencer = Client::connect_via_tables(site.served.address, options()).unwrap();
    let db = RunningServer { tables, sequencer }.open().unwrap().with_label("import");
    db.run(|tx| tx.put(&db.table("imported"), b"k", b"v")).unwrap();
    let commit = follower.poll(seriatim_kit::TIMEOUT).unwrap().remove(0);
    assert_eq!((commit.token_name.as_str(), commit.changes.len()), ("admin", 1));
}
