//! Consumers that take their work in transactions. The conformance suite has the cases that need a client.

use std::collections::BTreeMap;

use seriatim_core::WritePointer;
use seriatim_kv::Table;
use seriatim_wire::tables::extended::{
    Consume, ExtendedCall, ExtendedReply, Extension, Filter, FollowAnswer, Selector,
};
use seriatim_wire::tables::replies::Found;
use seriatim_wire::tables::{Action, Begin, Call, Failure, FailureKind, Follow, FollowAction, Target, Write};

use crate::support::{Peer, Served, whole};

/// A change as a consumer gets it: the table, the key, and the value or the amount.
type Delivered = (String, Vec<u8>, Option<Vec<u8>>, Option<i64>);

/// Asks for the consumer's next work, at most three commits or rows. Returns `None` if there is none.
fn work(peer: &mut Peer, filter: &Filter<'_>) -> Result<Option<(WritePointer, Vec<Delivered>)>, Failure> {
    let call = Call::Follow(Follow { holder: "copy", cursor: b"", action: FollowAction::Poll(0) });
    let extension = Extension::Consume(filter.clone(), Consume { begin: Begin::default(), batch: 3 });
    let request = ExtendedCall { call, extension };
    peer.send_extended(&request);
    let body = peer.receive().unwrap();
    let Ok(ExtendedReply::Follow(_, result)) = ExtendedReply::decode(&request, &body) else { panic!("no reply") };
    let (_, FollowAnswer::Work(tx, commits)) = result? else { panic!("no work") };
    let changes = commits.iter().flat_map(|(commit, _)| &commit.writes).map(|write| match *write {
        Write::Put(table, key, value) => (table.to_owned(), key.to_vec(), Some(value.to_vec()), None),
        Write::Delete(table, key) => (table.to_owned(), key.to_vec(), None, None),
        Write::Add(table, key, amount) => (table.to_owned(), key.to_vec(), None, Some(amount)),
        other => panic!("{other:?}"),
    });
    Ok(tx.map(|tx| (tx, changes.collect())))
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
    peer.send(&Call::Follow(Follow { holder: "copy", cursor: b"", action: FollowAction::Remove }));
    peer.receive().unwrap();
    assert_eq!(keys_of(&mut peer, vec![Selector::Prefix("t", b"b")]).unwrap(), [b"b"]);
}
