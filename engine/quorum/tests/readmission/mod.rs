//! Members whose logs have lost their ends.

use seriatim_quorum::raft::MemberId;
use seriatim_wal::Log;

use crate::followers;
use crate::members::{Cluster, options};

impl Cluster {
    /// Commits `records`, and then restarts a member with the disk that it had before. `is_noticed`: its log shows the loss.
    fn lose(&mut self, id: MemberId, is_noticed: bool, records: impl FnOnce(&mut Cluster)) {
        self.run(100);
        let older = self.nodes[&id].disk.fork();
        records(self);
        self.kill(id);
        if is_noticed {
            let end = |file| older.file(file).unwrap().iter().rposition(|byte| *byte != 0).map(|last| (file, last));
            let files = seriatim_wal::Files::list(&mut older.clone()).unwrap().files.into_iter().map(|(file, _)| file);
            let segments = files.filter(|file| matches!(file, seriatim_wal::FileName::Segment(_)));
            let (file, last) = segments.filter_map(end).next_back().unwrap();
            older.set_file(file, Some(older.file(file).unwrap()[..(last + 1).next_multiple_of(4096)].to_vec()));
            assert!(Log::open(older.fork(), options()).is_err());
        }
        self.nodes.get_mut(&id).unwrap().disk = older;
        self.restart(id);
    }

    fn is_whole(&mut self, id: MemberId) -> bool {
        !self.raft(id).log().is_incomplete()
    }
}

#[test]
fn member_with_a_cut_log_elects_no_leader_that_lacks_commits() {
    let mut cluster = Cluster::of(3);
    let leader = cluster.leader().unwrap();
    let [absent, damaged] = followers(leader);
    cluster.lose(damaged, true, |cluster| {
        cluster.kill(absent);
        cluster.commit(b"a");
        cluster.kill(leader);
    });
    cluster.restart(absent);
    cluster.run(10_000);
    assert_eq!(cluster.leader(), None);

    cluster.restart(leader);
    cluster.until("it has copied the log", |cluster| cluster.is_whole(damaged));
    cluster.kill(leader);
    cluster.commit(b"b");
    cluster.restart(leader);
    cluster.until_all_have(b"ab");
}

#[test]
fn member_with_a_cut_log_gives_no_leader_its_majority() {
    let mut cluster = Cluster::of(3);
    let leader = cluster.leader().unwrap();
    let [absent, damaged] = followers(leader);
    cluster.lose(damaged, true, |cluster| cluster.commit(b"a"));
    cluster.kill(absent);
    let prepared = cluster.prepare(leader, b"x");
    cluster.assert_pending(leader, &prepared, 60);
    cluster.until("it steps down", |cluster| cluster.leader().is_none());
    assert!(!cluster.is_whole(damaged));
}

#[test]
fn leader_sends_acknowledged_entries_again_after_a_loss() {
    for is_noticed in [true, false] {
        let mut cluster = Cluster::of(3);
        let leader = cluster.leader().unwrap();
        let (term, damaged) = (cluster.raft(leader).term(), followers(leader)[0]);
        cluster.lose(damaged, is_noticed, |cluster| {
            cluster.commit(b"a");
            cluster.until_all_have(b"a");
        });
        cluster.until_all_have(b"a");
        cluster.until("it votes again", |cluster| cluster.is_whole(damaged));
        assert_eq!(cluster.raft(leader).term(), term);
    }
}
