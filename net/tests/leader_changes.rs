//! Open transactions are checked exactly, whichever member leads when they commit.

use seriatim_core::{CommitError, CommitNumber};

use crate::common::change_set;
use crate::common::cluster::Cluster;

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
