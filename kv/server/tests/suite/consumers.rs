//! Consumers that take their work in transactions. The conformance suite has the cases that need a client.

use std::collections::BTreeMap;

use seriatim_client::{Client, ClientOptions};
use seriatim_core::WritePointer;
use seriatim_kit::{Link, Proxy, Unit, Way, connect, frames};
use seriatim_kv::{FollowOptions, Table};
use seriatim_net::Server;
use seriatim_wire::tables::replies::{Followed, Found, Reply};
use seriatim_wire::tables::{
    Action, Begin, Call, Consume, Failure, FailureKind, Filter, Follow, FollowAction, Selector, Target, Write,
};
use seriatim_wire::{ErrorCode, ErrorReply, Op};

use crate::support::{Peer, Running, Served, logged, options, whole};

/// A change as a consumer gets it: the table, the key, and the value or the amount.
type Delivered = (String, Vec<u8>, Option<Vec<u8>>, Option<i64>);

/// Asks for the consumer's next work, at most three commits or rows. Returns `None` if there is none.
fn work(peer: &mut Peer, filter: &Filter<'_>) -> Result<Option<(WritePointer, Vec<Delivered>)>, Failure> {
    rebuilding_work(peer, filter, &[])
}

fn rebuilding_work(
    peer: &mut Peer,
    filter: &Filter<'_>,
    rebuilt: &[&str],
) -> Result<Option<(WritePointer, Vec<Delivered>)>, Failure> {
    work_of(peer, "copy", filter, rebuilt)
}

fn work_of(
    peer: &mut Peer,
    consumer: &str,
    filter: &Filter<'_>,
    rebuilt: &[&str],
) -> Result<Option<(WritePointer, Vec<Delivered>)>, Failure> {
    let action =
        FollowAction::Consume(Consume { begin: Begin::default(), wait_ms: 0, batch: 3, rebuilt: rebuilt.to_vec() });
    let request = Call::Follow(Follow { holder: consumer, cursor: b"-", filter: Some(filter.clone()), action });
    peer.send(&request);
    let body = peer.receive().unwrap();
    let Ok(Reply::Follow(_, result)) = Reply::decode(&request, &body) else { panic!("no reply") };
    let (_, Followed::Work(tx, commits)) = result? else { panic!("no work") };
    let changes = commits.iter().flat_map(|commit| &commit.writes).map(|write| match *write {
        Write::Put(table, key, value) => (table.to_owned(), key.to_vec(), Some(value.to_vec()), None),
        Write::Delete(table, key) => (table.to_owned(), key.to_vec(), None, None),
        Write::Add(table, key, amount) => (table.to_owned(), key.to_vec(), None, Some(amount)),
        other => panic!("{other:?}"),
    });
    Ok(tx.map(|tx| (tx, changes.collect())))
}

fn remove_consumer(peer: &mut Peer) {
    peer.send(&Call::Follow(Follow::new("copy", b"", FollowAction::Remove)));
    peer.receive().unwrap();
}

type Rows = BTreeMap<(String, Vec<u8>), Vec<u8>>;

fn stored(peer: &mut Peer, tables: &[&str]) -> Rows {
    let mut rows = Rows::new();
    for table in tables {
        let Found::Page(entries, false) = peer.read(Action::Scan(whole(table))) else { panic!("no whole page") };
        rows.extend(entries.into_iter().map(|(key, value)| (((*table).to_owned(), key), value)));
    }
    rows
}

/// Every value is unique, so a put that changes nothing was delivered twice. So was an add that spoils a sum.
fn apply(copy: &mut Rows, (table, key, value, amount): Delivered) {
    assert_ne!(table, "effects", "the consumer has got its own write");
    let place = (table, key);
    match (value, amount) {
        (Some(value), _) => assert_ne!(copy.insert(place, value.clone()), Some(value), "delivered twice"),
        (None, Some(amount)) => {
            let before = copy.get(&place).map_or(0, |bytes| i64::from_be_bytes(bytes[..].try_into().unwrap()));
            copy.insert(place, (before + amount).to_be_bytes().to_vec());
        }
        (None, None) => drop(copy.remove(&place)),
    }
}

#[test]
fn first_copy_beside_writers_delivers_each_change_once() {
    let served = Served::start();
    let (mut consumer, mut writer) = (served.connect(), served.connect());
    for key in 0..40_u8 {
        let writes = [Write::Put("values", &[key], &[key]), Write::Add("counters", &[key], 100)];
        writer.write(&writes).unwrap();
    }
    // This table is copied between the two others, if the copy takes the consumer's own rows.
    writer.write(&[Write::Put("effects", b"k", b"")]).unwrap();
    writer.write(&[Write::Delete("effects", b"k")]).unwrap();
    // This transaction is older than the consumer, and commits during the copy.
    let early = writer.begin(&[Write::Put("values", &[200], b"early"), Write::Put("values", &[0, 0], b"early too")]);
    let mut copy = Rows::new();
    for round in 0_u32.. {
        if round < 60 {
            let key = [(round * 17 % 45) as u8];
            let value = round.to_be_bytes();
            let change =
                if round % 4 == 0 { Write::Delete("values", &key) } else { Write::Put("values", &key, &value) };
            writer.write(&[change, Write::Add("counters", &key, 1)]).unwrap();
        }
        if round == 25 {
            writer.commit(early, &[]).unwrap();
        }
        let Some((tx, changes)) = work(&mut consumer, &Filter::default()).unwrap() else {
            if round >= 60 { break } else { continue }
        };
        if round % 5 == 4 {
            consumer.step(Target::Open(tx), &[], Action::Abort).unwrap();
            continue;
        }
        consumer.commit(tx, &[Write::Put("effects", &round.to_be_bytes(), b"")]).unwrap();
        for change in changes {
            apply(&mut copy, change);
        }
    }
    assert_eq!(copy, stored(&mut writer, &["counters", "values"]));
}

#[test]
fn first_copy_leaves_out_the_consumers_own_adds() {
    let served = Served::start();
    let (mut consumer, mut writer) = (served.connect(), served.connect());
    let before = Vec::from_iter([b"1", b"2", b"3", b"4", b"5", b"6", b"7"].map(|key| Write::Put("a", key, b"")));
    writer.write(&before).unwrap();
    let counters: [&[u8]; 4] = [b"added", b"deleted", b"reset", b"set"];
    writer.write(&counters.map(|key| Write::Add("z", key, 100))).unwrap();
    let mut copy = Rows::new();
    let mut round = 0;
    while let Some((tx, changes)) = work(&mut consumer, &Filter::default()).unwrap() {
        let mut own = vec![Write::Add("z", b"added", 1_000), Write::Add("z", b"own", 1)];
        if round == 0 {
            own.extend([Write::Delete("z", b"deleted"), Write::Add("z", b"reset", 1), Write::Set("z", b"set", 5_000)]);
        }
        consumer.commit(tx, &own).unwrap();
        if round == 0 {
            let others = [b"added", &b"deleted"[..], b"set"].map(|key| Write::Add("z", key, 20));
            writer.write(&[&others[..], &[Write::Set("z", b"reset", 7)]].concat()).unwrap();
        }
        changes.into_iter().filter(|(table, ..)| table == "z").for_each(|change| apply(&mut copy, change));
        round += 1;
    }
    let sums = [("added", 120_i64), ("deleted", 20), ("reset", 7), ("set", 20)];
    let expected = sums.map(|(key, sum)| (("z".to_owned(), key.into()), sum.to_be_bytes().to_vec()));
    assert_eq!(copy, Rows::from(expected));
    assert_eq!(served.db.snapshot().unwrap().count(&Table::new("seriatim.consumer_sums"), ..).unwrap(), 0);
}

#[test]
fn other_selectors_are_refused_until_the_consumer_is_removed() {
    let served = Served::start();
    let mut peer = served.connect();
    let rows = [Write::Put("t", b"a1", b"1"), Write::Put("t", b"ab", b"2"), Write::Put("t", b"b", b"3")];
    peer.write(&rows).unwrap();
    let keys_of = |peer: &mut Peer, selectors| -> Result<Vec<Vec<u8>>, Failure> {
        let filter = Filter { selectors, ..Filter::default() };
        let mut keys = Vec::new();
        while let Some((tx, changes)) = work(peer, &filter)? {
            keys.extend(changes.into_iter().map(|(_, key, ..)| key));
            peer.commit(tx, &[])?;
        }
        Ok(keys)
    };
    let overlapping = vec![Selector::Prefix("t", b"ab"), Selector::Prefix("t", b"a")];
    assert_eq!(keys_of(&mut peer, overlapping).unwrap(), [b"a1", b"ab"]);
    let refusal = keys_of(&mut peer, vec![Selector::Prefix("t", b"b")]).unwrap_err();
    assert!(refusal.kind == FailureKind::Invalid && refusal.message.contains("remove_holder"), "{refusal}");
    remove_consumer(&mut peer);
    assert_eq!(keys_of(&mut peer, vec![Selector::Prefix("t", b"b")]).unwrap(), [b"b"]);
}

/// Lets a consumer copy each key of the table `source` into `index`, and count the keys in `counts`, until it is idle.
fn index_all(peer: &mut Peer, filter: &Filter<'_>) -> Result<(), Failure> {
    while let Some((tx, changes)) = rebuilding_work(peer, filter, &["index", "counts"])? {
        let effects =
            changes.iter().flat_map(|(_, key, ..)| [Write::Put("index", key, b""), Write::Add("counts", b"", 1)]);
        peer.commit(tx, &Vec::from_iter(effects))?;
    }
    Ok(())
}

fn assert_indexed(peer: &mut Peer, keys: &[&str]) {
    let mut expected =
        Rows::from_iter(keys.iter().map(|key| (("index".to_owned(), key.as_bytes().to_vec()), Vec::new())));
    expected.insert(("counts".to_owned(), Vec::new()), (keys.len() as i64).to_be_bytes().to_vec());
    assert_eq!(stored(peer, &["counts", "index"]), expected);
}

fn only_source() -> Filter<'static> {
    Filter { selectors: vec![Selector::Prefix("source", b"")], ..Filter::default() }
}

#[test]
fn consumer_rebuilds_its_tables_after_a_drop() {
    let served = Served::start();
    let mut peer = served.connect();
    peer.write(&[Write::Put("source", b"old", b"")]).unwrap();
    index_all(&mut peer, &only_source()).unwrap();
    assert_indexed(&mut peer, &["old"]);
    served.db.drop_table("source").unwrap();
    peer.write(&[Write::Put("source", b"a", b""), Write::Put("source", b"b", b"")]).unwrap();
    index_all(&mut peer, &only_source()).unwrap();
    peer.write(&[Write::Put("source", b"c", b"")]).unwrap();
    index_all(&mut peer, &only_source()).unwrap();
    assert_indexed(&mut peer, &["a", "b", "c"]);
}

#[test]
fn any_process_finishes_a_rebuild_and_only_once() {
    let served = Served::start();
    let (mut first, mut second) = (served.connect(), served.connect());
    first.write(&[Write::Put("source", b"old", b"")]).unwrap();
    index_all(&mut first, &only_source()).unwrap();
    served.db.empty_table("source").unwrap();
    first.write(&[Write::Put("source", b"new", b"")]).unwrap();
    // The first process stalls in the last step of the restart. The second one does not even name the tables.
    let (stalled, _) = rebuilding_work(&mut first, &only_source(), &["index", "counts"]).unwrap().unwrap();
    assert!(second.write(&[Write::Put("index", b"between the steps", b"")]).is_err());
    assert!(work(&mut second, &Filter::default()).unwrap_err().message.contains("other tables or topics"));
    let (tx, _) = work(&mut second, &Filter { skips_copy: true, ..only_source() }).unwrap().unwrap();
    second.commit(tx, &[]).unwrap();
    index_all(&mut second, &only_source()).unwrap();
    assert!(matches!(first.commit(stalled, &[]).unwrap_err().kind, FailureKind::Conflict(_)));
    index_all(&mut first, &only_source()).unwrap();
    assert_indexed(&mut first, &["new"]);
}

#[test]
fn consumer_rebuilds_its_tables_when_the_feed_has_gone_on() {
    let served = Served::start();
    let mut peer = served.connect();
    peer.write(&[Write::Put("source", b"a", b"")]).unwrap();
    index_all(&mut peer, &only_source()).unwrap();
    // The record of another database, such as a restore leaves it, has a position that this feed does not know.
    let (consumers, restored) = (Table::new("seriatim.consumers"), Served::start());
    let record = served.db.snapshot().unwrap().get(&consumers, b"copy").unwrap().unwrap();
    let mut peer = restored.connect();
    peer.write(&[Write::Put("source", b"a", b"")]).unwrap();
    index_all(&mut peer, &only_source()).unwrap();
    restored.db.run(|tx| tx.put(&consumers, b"copy", &record)).unwrap();
    peer.write(&[Write::Delete("source", b"a"), Write::Put("source", b"b", b"")]).unwrap();
    restored.db.run(|tx| tx.put(&consumers, b"plain", &record)).unwrap();
    assert!(work_of(&mut peer, "plain", &only_source(), &[]).unwrap_err().message.contains("`rebuilds`"));
    index_all(&mut peer, &only_source()).unwrap();
    assert_indexed(&mut peer, &["b"]);
}

#[test]
fn no_rows_of_others_are_put_at_risk_of_a_rebuild() {
    let served = Served::start();
    let mut peer = served.connect();
    peer.write(&[Write::Put("source", b"a", b""), Write::Put("index", b"of another program", b"")]).unwrap();
    let without_copy = Filter { skips_copy: true, ..only_source() };
    for (filter, table, way_out) in [
        (only_source(), "index", "empty the table"),
        (only_source(), "source", "another table"),
        (only_source(), "seriatim.consumers", "reserved"),
        (without_copy, "counts", "first copy"),
        (Filter::default(), "counts", "name the tables"),
        (Filter { selectors: vec![Selector::Topic("payments")], ..Filter::default() }, "counts", "name no topic"),
    ] {
        let refusal = rebuilding_work(&mut peer, &filter, &[table]).unwrap_err();
        assert!(refusal.kind == FailureKind::Invalid && refusal.message.contains(way_out), "{refusal}");
    }
    // A holder that the refusals had left behind would stand before this commit.
    peer.write(&[Write::Delete("source", b"absent")]).unwrap();
    let holder = seriatim_kv::StoreName::new("copy@consumer").unwrap();
    let held = served.db.follow(FollowOptions { holder: Some(holder), ..FollowOptions::default() });
    assert_eq!(held.unwrap().position(), served.db.follow(FollowOptions::default()).unwrap().position());
    served.db.empty_table("index").unwrap();
    index_all(&mut peer, &only_source()).unwrap();
    assert_indexed(&mut peer, &["a"]);
}

#[test]
fn plain_follower_cannot_take_a_consumers_holder() {
    let served = Served::start();
    let mut peer = served.connect();
    let follow = |holder: &str| {
        served
            .db
            .follow(FollowOptions {
                holder: Some(seriatim_kv::StoreName::new(holder).unwrap()),
                ..FollowOptions::default()
            })
            .map(drop)
    };
    index_all(&mut peer, &only_source()).unwrap();
    let refusal = follow("copy@consumer").unwrap_err().to_string();
    assert!(refusal.contains("follow with another holder"), "{refusal}");
    follow("another@consumer").unwrap();
}

#[test]
fn running_consumer_cannot_add_a_rebuilt_table() {
    let served = Served::start();
    let mut peer = served.connect();
    peer.write(&[Write::Put("source", b"a", b""), Write::Put("orders", b"kept", b"")]).unwrap();
    index_all(&mut peer, &only_source()).unwrap();
    served.db.empty_table("source").unwrap();
    let refusal = rebuilding_work(&mut peer, &only_source(), &["index", "orders"]).unwrap_err();
    assert!(refusal.kind == FailureKind::Invalid && refusal.message.contains("remove_holder"), "{refusal}");
    assert_eq!(stored(&mut peer, &["orders"]).len(), 1);

    remove_consumer(&mut peer);
    served.db.empty_table("index").unwrap();
    assert!(rebuilding_work(&mut peer, &only_source(), &["index", "further"]).unwrap().is_some());
}

#[test]
fn only_its_consumer_writes_to_a_rebuilt_table() {
    let served = Served::start();
    let mut peer = served.connect();
    peer.write(&[Write::Put("source", b"a", b"")]).unwrap();
    index_all(&mut peer, &only_source()).unwrap();
    let foreign = [Write::Put("index", b"foreign", b""), Write::Delete("index", b"a"), Write::Add("counts", b"", 1)];
    for write in foreign {
        let refusal = peer.write(&[Write::Put("source", b"lost", b""), write]).unwrap_err();
        assert!(refusal.kind == FailureKind::Invalid && refusal.message.contains("remove_holder"), "{refusal}");
    }
    let refusal = served.db.run(|tx| tx.put(&Table::new("index"), b"local", b"")).unwrap_err();
    assert!(refusal.to_string().contains("effects of consumer"), "{refusal}");
    assert_indexed(&mut peer, &["a"]);

    // The ownership outlasts the table, and ends with the consumer.
    served.db.drop_table("index").unwrap();
    assert!(served.db.create_table(&Table::new("index")).unwrap());
    assert!(peer.write(&foreign[..1]).is_err());
    remove_consumer(&mut peer);
    peer.write(&foreign).unwrap();
}

#[test]
fn consumer_starts_over_if_its_own_table_is_cleared() {
    let served = Served::start();
    let mut peer = served.connect();
    peer.write(&[Write::Put("source", b"a", b""), Write::Put("source", b"b", b"")]).unwrap();
    index_all(&mut peer, &only_source()).unwrap();
    served.db.empty_table("index").unwrap();
    let refusal = work(&mut peer, &only_source()).unwrap_err();
    assert!(refusal.kind == FailureKind::Invalid && refusal.message.contains("name its rebuilt tables"), "{refusal}");
    index_all(&mut peer, &only_source()).unwrap();
    assert_indexed(&mut peer, &["a", "b"]);

    peer.write(&[Write::Put("source", b"c", b"")]).unwrap();
    served.db.drop_table("counts").unwrap();
    index_all(&mut peer, &Filter { accepts_drops: true, ..only_source() }).unwrap();
    assert_indexed(&mut peer, &["a", "b", "c"]);

    peer.write(&[Write::Put("other", b"k", b"")]).unwrap();
    served.db.drop_table("other").unwrap();
    assert_eq!(rebuilding_work(&mut peer, &only_source(), &["index"]).unwrap(), None);
}

#[test]
fn effects_that_a_rebuild_would_repeat_are_refused() {
    let served = Served::start();
    let mut peer = served.connect();
    index_all(&mut peer, &only_source()).unwrap();
    peer.write(&[Write::Put("source", b"a", b"")]).unwrap();
    let effects = [Write::Add("totals", b"", 1), Write::Emit("mails", b"")];
    for effect in effects {
        let (tx, _) = rebuilding_work(&mut peer, &only_source(), &["index", "counts"]).unwrap().unwrap();
        let refusal = peer.commit(tx, &[Write::Add("counts", b"", 1), effect]).unwrap_err();
        assert!(refusal.kind == FailureKind::Invalid && refusal.message.contains("second consumer"), "{refusal}");
    }
    index_all(&mut peer, &only_source()).unwrap();
    assert_indexed(&mut peer, &["a"]);

    while let Some((tx, changes)) = work_of(&mut peer, "second", &only_source(), &[]).unwrap() {
        peer.commit(tx, &effects.repeat(changes.len())).unwrap();
    }
    assert_eq!(Vec::from_iter(stored(&mut peer, &["totals"]).into_values()), [1_i64.to_be_bytes()]);
}

#[test]
fn owner_that_has_lost_its_record_rebuilds_its_tables() {
    let served = Served::start();
    let mut peer = served.connect();
    peer.write(&[Write::Put("source", b"a", b"")]).unwrap();
    index_all(&mut peer, &only_source()).unwrap();
    served.db.run(|tx| tx.delete(&Table::new("seriatim.consumers"), b"copy")).unwrap();
    index_all(&mut peer, &only_source()).unwrap();
    assert_indexed(&mut peer, &["a"]);
}

#[test]
fn write_that_is_under_way_at_a_claim_is_refused() {
    let served = Served::start();
    let (mut peer, mut writer) = (served.connect(), served.connect());
    let tx = writer.begin(&[Write::Put("index", b"foreign", b"")]);
    index_all(&mut peer, &only_source()).unwrap();
    let refusal = writer.commit(tx, &[]).unwrap_err();
    assert!(refusal.is_retryable && refusal.message.contains("given to a consumer"), "{refusal}");
    assert_eq!(stored(&mut peer, &["index"]), Rows::new());
}

#[test]
fn two_consumers_cannot_rebuild_one_table() {
    let served = Served::start();
    let mut peer = served.connect();
    index_all(&mut peer, &only_source()).unwrap();
    let refusal = work_of(&mut peer, "second", &only_source(), &["own", "index"]).unwrap_err();
    assert!(refusal.kind == FailureKind::Invalid && refusal.message.contains("remove_holder"), "{refusal}");
    peer.write(&[Write::Put("own", b"still free", b"")]).unwrap();
    remove_consumer(&mut peer);
    assert!(work_of(&mut peer, "second", &only_source(), &["index"]).unwrap().is_some());
}

#[test]
fn race_for_two_tables_has_one_winner() {
    let served = Served::start();
    for race in 0..10 {
        let [first, second] = ["first", "second"].map(|name| format!("{name}{race}"));
        let have_won = std::thread::scope(|scope| {
            let rivals = [[&*first, &*second], [&*second, &*first]].map(|tables| (served.connect(), tables));
            let threads = rivals.map(|(mut peer, tables)| {
                scope.spawn(move || work_of(&mut peer, tables[0], &only_source(), &tables).is_ok())
            });
            threads.map(|thread| thread.join().unwrap())
        });
        assert_ne!(have_won[0], have_won[1]);
    }
}

#[test]
fn row_that_gets_in_before_a_claim_ends_the_claim() {
    // The first request leaves a claim record. In another database, that record looks like a kill after the first step.
    let (claimed, served) = (Served::start(), Served::start());
    rebuilding_work(&mut claimed.connect(), &only_source(), &["counts", "index"]).unwrap();
    let consumers = Table::new("seriatim.consumers");
    let record = claimed.db.snapshot().unwrap().get(&consumers, b"copy").unwrap().unwrap();
    served.db.run(|tx| tx.put(&consumers, b"copy", &record)).unwrap();
    let mut peer = served.connect();
    peer.write(&[Write::Put("index", b"foreign", b"")]).unwrap();

    assert!(index_all(&mut peer, &only_source()).unwrap_err().message.contains("has rows"));
    peer.write(&[Write::Put("index", b"second", b""), Write::Add("counts", b"", 1)]).unwrap();
    assert_eq!(stored(&mut peer, &["index"]).len(), 2);
}

#[test]
fn rebuild_empties_also_the_tables_that_it_does_not_name() {
    let served = Served::start();
    let mut peer = served.connect();
    peer.write(&[Write::Put("source", b"old", b"")]).unwrap();
    index_all(&mut peer, &only_source()).unwrap();
    served.db.empty_table("source").unwrap();
    peer.write(&[Write::Put("source", b"new", b"")]).unwrap();
    let (tx, _) = rebuilding_work(&mut peer, &only_source(), &["index"]).unwrap().unwrap();
    peer.commit(tx, &[]).unwrap();
    index_all(&mut peer, &only_source()).unwrap();
    assert_indexed(&mut peer, &["new"]);
}

#[test]
fn consumer_is_told_to_wait_for_a_sequencer_that_fails() {
    let sequencer = Server::start(options()).unwrap();
    let address = sequencer.address();
    let _running = Running::new(sequencer.stop_handle(), move || sequencer.run().unwrap());
    let refuse_begins = |link: &Link, way: Way, bytes: &[u8]| {
        frames(bytes).try_for_each(|(frame, encoded)| {
            if way != Way::Request || frame.op != Op::Begin as u8 {
                return link.send(way, encoded);
            }
            // The client takes this error for permanent, as an embedded database does the failure of its log.
            let mut reply = Vec::new();
            ErrorReply::new(ErrorCode::UnknownOp, "refused").encode(&mut reply, frame.id);
            link.send(Way::Reply, &reply)
        })
    };
    let proxy = Proxy::routing(Unit::Frames, move || Ok((connect(address)?, refuse_begins))).unwrap();
    let client = Client::connect(proxy.address(), ClientOptions::default()).unwrap();
    let served = Served::of(logged(seriatim_kv::MemoryStore::new(), client));
    let mut peer = served.connect();
    assert_eq!(work(&mut peer, &only_source()).unwrap_err().kind, FailureKind::Again);
}
