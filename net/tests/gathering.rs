//! A busy leader waits a moment for a larger group.

use std::time::Duration;

use seriatim_core::ChangeSet;

use crate::common::cluster::Cluster;

#[test]
fn commit_after_a_large_group_waits_one_millisecond() {
    let mut cluster = Cluster::with_leader_lease();
    let (client, changes) = (cluster.leader().connect(1), ChangeSet::default());
    let transactions: Vec<_> = (0..200).map(|_| cluster.leader().begin(client).0).collect();
    cluster.pass_ms(30);
    // Returns the last request after all members have done what needs no time.
    let commit = |cluster: &mut Cluster, transactions: &[_]| {
        let ids: Vec<_> =
            transactions.iter().map(|tx| cluster.leader().send_submission(client, *tx, &changes)).collect();
        (0..10).for_each(|_| cluster.members.iter_mut().for_each(|member| member.turn()));
        ids.last().copied()
    };
    let last = commit(&mut cluster, &transactions[2..]).unwrap();
    assert!(matches!(cluster.leader().outcome(client, last), Some(Ok(_))));

    let held = commit(&mut cluster, &transactions[..1]).unwrap();
    assert_eq!(cluster.leader().outcome(client, held), None);
    assert_eq!(cluster.leader().waits(), Some(Duration::from_millis(1)));
    cluster.leader().clock_only(Duration::from_millis(1));
    commit(&mut cluster, &[]);
    assert!(matches!(cluster.leader().outcome(client, held), Some(Ok(_))));

    let lone = commit(&mut cluster, &transactions[1..2]).unwrap();
    assert!(matches!(cluster.leader().outcome(client, lone), Some(Ok(_))), "a small group is followed by no wait");
}
