//! Open transactions are checked exactly, whichever member leads when they commit.

use seriatim_core::{CommitError, CommitNumber, WritePointer};
use seriatim_wire::{ListKind, ListRequest, request};

use crate::common::cluster::Cluster;
use crate::common::{change_set, large_set};

#[test]
fn returning_leader_keeps_its_conflict_index() {
    let mut cluster = Cluster::of_three();
    let [first, second, loses_to_first, loses_to_second, untouched] = [(); 5].map(|()| cluster.begin());
    cluster.commit(first, &change_set(&["a"])).unwrap();
    cluster.transfer_to(1);
    cluster.commit(second, &change_set(&["b"])).unwrap();
    cluster.transfer_to(0);
    for (tx, key, expected) in [(loses_to_first, "a", first), (loses_to_second, "b", second)] {
        let outcome = cluster.commit(tx, &change_set(&[key]));
        assert!(
            matches!(outcome, Err(CommitError::Conflict { winner, .. }) if winner == Some(expected)),
            "{outcome:?}"
        );
    }
    assert_eq!(cluster.commit(untouched, &change_set(&["c"])), Ok(CommitNumber(3)));
}

/// A follower skips the commits before the oldest open snapshot, and indexes the last ones only at its election.
#[test]
fn next_leader_knows_every_commit_after_an_open_snapshot() {
    for later in [1, 8, 9, 30] {
        let mut cluster = Cluster::of_three();
        let mut next = cluster.begin();
        // One transaction is always open.
        let mut write = |cluster: &mut Cluster, key: &str| {
            let tx = std::mem::replace(&mut next, cluster.begin());
            cluster.commit(tx, &change_set(&[key])).map(|_| tx).unwrap()
        };
        (0..30).for_each(|key| _ = write(&mut cluster, &format!("earlier {key}")));
        let (untouched, losers) = (cluster.begin(), (0..later).map(|_| cluster.begin()).collect::<Vec<_>>());
        let winners: Vec<_> = losers.iter().map(|loser| write(&mut cluster, &loser.to_string())).collect();
        cluster.transfer_to(1);
        for (loser, expected) in losers.into_iter().zip(winners) {
            let outcome = cluster.commit(loser, &change_set(&[&loser.to_string()]));
            assert!(
                matches!(outcome, Err(CommitError::Conflict { winner, .. }) if winner == Some(expected)),
                "{later}: {outcome:?}"
            );
        }
        assert_eq!(cluster.commit(untouched, &change_set(&["earlier 0", "earlier 29"])), Ok(CommitNumber(31 + later)));
    }
}

#[test]
fn returning_leader_forgets_its_unreplicated_commits() {
    let mut cluster = Cluster::of_three();
    let [first, untouched] = [(); 2].map(|()| cluster.begin());
    cluster.commit(first, &change_set(&["a"])).unwrap();
    let [lost, same_key] = [(); 2].map(|()| cluster.begin());
    let client = cluster.leader().connect(1);
    cluster.links.lock().unwrap().cut_off = Some(cluster.id(0));
    cluster.leader().send_commit(client, lost, &["b"]);
    cluster.pass_ms(3_000);
    cluster.links.lock().unwrap().cut_off = None;
    cluster.pass_ms(500);
    cluster.transfer_to(0);
    assert_eq!(cluster.commit(same_key, &change_set(&["b"])), Ok(CommitNumber(2)));
    assert_eq!(cluster.commit(untouched, &change_set(&["c"])), Ok(CommitNumber(3)));
}

#[test]
fn next_leader_knows_every_id_of_a_large_commit() {
    let mut cluster = Cluster::of_three();
    let [large, first, last, untouched] = [(); 4].map(|()| cluster.begin());
    cluster.commit(large, &large_set()).unwrap();
    let longest = cluster.links.lock().unwrap().longest_message;
    assert!(longest <= 256 << 10, "it travels in slices: {longest}");
    cluster.transfer_to(1);
    for (tx, key) in [(first, "large 0"), (last, "large 79999")] {
        let outcome = cluster.commit(tx, &change_set(&[key]));
        assert!(matches!(outcome, Err(CommitError::Conflict { winner, .. }) if winner == Some(large)), "{outcome:?}");
    }
    assert_eq!(cluster.commit(untouched, &change_set(&["c"])), Ok(CommitNumber(2)));
}

#[test]
fn step_down_before_the_last_slice_keeps_the_index() {
    let mut cluster = Cluster::of_three();
    let [large, loser, untouched] = [(); 3].map(|()| cluster.begin());
    let (client, id) = (cluster.leader().connect(1), cluster.id(0));
    cluster.leader().send(client, |out, id| request::commit(out, id, [(large, &large_set())]));
    let has_commit = |cluster: &Cluster| {
        cluster.members[1].pipeline.inspect_member().unwrap().0.log().last_stamp().unwrap().commits == 1
    };
    assert!((0..200).any(|_| {
        cluster.pass_ms(2);
        has_commit(&cluster)
    }));
    // The others have the commit, and their acknowledgements are lost.
    cluster.links.lock().unwrap().cut(id);
    cluster.pass_ms(3_000);
    assert_eq!(cluster.members[0].pipeline.inspect_member().unwrap().1.csn(), CommitNumber(0));
    cluster.links.lock().unwrap().cut_off = None;
    cluster.pass_ms(500);
    cluster.transfer_to(0);
    assert!(matches!(cluster.commit(loser, &change_set(&["large 0"])), Err(CommitError::Conflict { .. })));
    assert_eq!(cluster.commit(untouched, &change_set(&["c"])), Ok(CommitNumber(2)));
}

#[test]
fn step_down_closes_a_connection_that_was_already_ending() {
    let mut cluster = Cluster::of_three();
    let (tx, client) = (cluster.begin(), cluster.leader().connect(1));
    cluster.links.lock().unwrap().cut_off = Some(cluster.id(0));
    cluster.leader().send_commit(client, tx, &["a"]);
    cluster.leader().disconnect(client);
    cluster.pass_ms(3_000);
    assert!(!cluster.members[0].leads() && cluster.members[0].is_closed(client));
}

#[test]
fn concurrent_scans_share_a_confirmation() {
    let mut cluster = Cluster::of_three();
    let page = ListRequest { kind: ListKind::Open, after: WritePointer(0), max: 10 };
    let clients = [1, 2].map(|session| cluster.leader().connect(session));
    let asked = clients.map(|client| (client, cluster.leader().send(client, |out, id| request::list(out, id, &page))));
    // Two turns of the leader for each round trip, as when it has other work.
    for _ in 0..20 {
        cluster.leader().turn();
        cluster.pass_ms(2);
    }
    assert_eq!(asked.map(|(client, id)| cluster.leader().has_reply(client, id)), [true, true]);
}
