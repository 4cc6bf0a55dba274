//! An image that arrives while a member still applies older entries, as during the replay after a restart.

use seriatim_quorum::raft::Change;
use seriatim_quorum::{Outcome, ReplicatedLog};

use crate::members::{Cluster, member_with_id};

/// Member 3 has yet to apply the addition of learner 4, and has stored an image in which 4 votes.
fn overtaken_by_an_image() -> Cluster {
    let mut cluster = Cluster::of(3);
    cluster.not_applying = Some(3);
    cluster.found(4, Default::default());
    cluster.raft(1).change(&Change::Add(member_with_id(4))).unwrap();
    cluster.commit(b"a");
    cluster.run(500);
    cluster.partition(&[3], &[1, 2, 4]);
    cluster.raft(1).change(&Change::Promote(4)).unwrap();
    cluster.run(500);
    cluster.commit(b"b");
    cluster.run(500);
    // After a restart from an image, a member has no entries to send.
    for id in [1, 2, 4] {
        cluster.raft(id).save_image(Box::new(|| b"ab".to_vec())).unwrap();
        cluster.until("the image is saved", |cluster| cluster.raft(id).image_saved().is_some());
    }
    [1, 2, 4].into_iter().for_each(|id| cluster.restart(id));
    cluster.until("one leads again", |cluster| cluster.leader().is_some());
    cluster.cut.clear();
    cluster.run(3_000);
    cluster
}

fn hand_over_to_3(cluster: &mut Cluster) {
    let leader = cluster.leader().unwrap();
    cluster.raft(leader).hand_over(Some(3)).unwrap();
    cluster.run(3_000);
}

#[test]
fn member_campaigns_only_once_its_image_is_applied() {
    let mut cluster = overtaken_by_an_image();
    hand_over_to_3(&mut cluster);
    cluster.partition(&[3], &[1, 2, 4]);
    cluster.run(3_000);
    (cluster.not_applying, cluster.cut) = (None, Vec::new());
    cluster.until_all_have(b"ab");
    hand_over_to_3(&mut cluster);
    assert_eq!(cluster.leader(), Some(3));
}

#[test]
fn older_entry_does_not_undo_the_voters_of_an_image() {
    let mut cluster = overtaken_by_an_image();
    cluster.not_applying = None;
    cluster.until_all_have(b"ab");
    hand_over_to_3(&mut cluster);
    // Two of four are no majority.
    cluster.partition(&[2, 3], &[1, 4]);
    let prepared = cluster.prepare(3, b"c");
    cluster.run(200);
    assert_eq!(cluster.outcome(3, &prepared), Outcome::Pending);
}
