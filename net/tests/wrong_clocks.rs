//! Members with wrong wall clocks: logged time follows true time, whichever of them leads.

use std::time::Duration;

use seriatim_core::WritePointer;
use seriatim_net::Clock;
use seriatim_quorum::raft::Standing;

use crate::common::change_set;
use crate::common::cluster::Cluster;
use crate::common::harness::{FakeClock, Machine};

const MINUTE_MS: i64 = 60_000;
const HOUR_MS: i64 = 60 * MINUTE_MS;
const DAY_MS: i64 = 24 * HOUR_MS;
const YEARS_10_MS: i64 = 3_652 * DAY_MS;
const OFFSETS_MS: [i64; 4] = [2 * MINUTE_MS, -2 * MINUTE_MS, YEARS_10_MS, -YEARS_10_MS];
/// A new leader skips the pointer window of one that died. Idle leaders reserve 30 s each, until pointers are 60 s ahead.
const POINTER_LEAD_MS_MAX: i64 = 95_000;

/// A cluster, the true time, and what has been logged.
struct Scene {
    cluster: Cluster,
    truth: FakeClock,
    /// The machines of stopped members.
    stopped: Vec<Machine>,
    greatest: WritePointer,
}

impl Scene {
    /// Three members whose clocks are off by this much. The first one leads.
    fn new(offsets_ms: [i64; 3]) -> Scene {
        let cluster = Cluster::of_three();
        let truth = FakeClock::new();
        truth.step_wall_ms((cluster.members[0].machine.clock.wall_ms() - truth.wall_ms()) as i64);
        let mut scene = Scene { cluster, truth, stopped: Vec::new(), greatest: WritePointer(0) };
        for (member, offset_ms) in scene.cluster.members.iter().zip(offsets_ms) {
            member.machine.clock.step_wall_ms(offset_ms);
        }
        scene.assert_off_by(0);
        scene
    }

    fn pass_ms(&mut self, ms: u64) {
        for _ in 0..ms / 20 {
            let time = Duration::from_millis(20);
            self.truth.pass(time);
            self.stopped.iter().for_each(|machine| machine.clock.pass(time));
            self.cluster.members.iter_mut().for_each(|member| member.clock_only(time));
        }
    }

    /// Kills the first running member.
    fn stop(&mut self) {
        self.stopped.push(self.cluster.members.remove(0).machine);
    }

    /// Starts the member that has been stopped longest.
    fn start(&mut self) {
        let member = self.stopped.remove(0).start_member(&self.cluster.links);
        self.cluster.members.push(member);
    }

    fn stop_all_for(&mut self, ms: i64) {
        (0..3).for_each(|_| self.stop());
        let time = Duration::from_millis(ms as u64);
        self.truth.pass(time);
        self.stopped.iter().for_each(|machine| machine.clock.pass(time));
    }

    /// Waits for a leader and commits. The commit's time and its pointer must be this far ahead of true time.
    #[track_caller]
    fn assert_off_by(&mut self, expected_ms: i64) {
        let has_leader = (0..200).any(|_| {
            self.pass_ms(100);
            self.cluster.members.iter().any(|member| member.leads())
        });
        assert!(has_leader);
        // It gets its lease with the next heartbeats.
        self.pass_ms(300);
        let before = self.cluster.leader().now();
        let tx = self.cluster.begin();
        self.cluster.commit(tx, &change_set(&["key"])).unwrap();
        let took = self.cluster.leader().now() - before;
        self.truth.pass(took);
        self.stopped.iter().for_each(|machine| machine.clock.pass(took));
        assert!(tx > std::mem::replace(&mut self.greatest, tx));

        let (member, ..) = self.cluster.leader().pipeline.inspect_member().unwrap();
        let logged_ms = member.last_commit_time_ms();
        let error_of = |ms: u64| ms as i64 - self.truth.wall_ms() as i64 - expected_ms;
        assert!((-1_000..1_000).contains(&error_of(logged_ms)), "the commit is off by {} ms", error_of(logged_ms));
        let pointer_error_ms = error_of(tx.ms_since_epoch());
        assert!(
            (-1_000..POINTER_LEAD_MS_MAX).contains(&pointer_error_ms),
            "the pointer is off by {pointer_error_ms} ms"
        );
    }
}

#[test]
fn elected_member_continues_the_time_of_the_last_leader() {
    for offset_ms in OFFSETS_MS {
        let mut scene = Scene::new([0, offset_ms, offset_ms]);
        // Each member restarts in turn, and the leader changes at least twice.
        for _ in 0..4 {
            scene.stop();
            scene.assert_off_by(0);
            scene.start();
            scene.pass_ms(1_000);
        }
    }
}

#[test]
fn restarted_members_learn_the_time_from_one_that_ran() {
    let mut scene = Scene::new([2 * HOUR_MS, 2 * HOUR_MS, 0]);
    scene.stop();
    scene.stop();
    scene.pass_ms(20_000);
    // The third member misses the election, and has to answer the new leader in time.
    scene.cluster.links.lock().unwrap().cut(scene.cluster.id(0));
    scene.start();
    scene.start();
    let is_elected = |scene: &Scene| {
        let mut standings = scene.cluster.members.iter().map(|it| it.pipeline.inspect_member().unwrap().0.standing());
        standings.any(|standing| !matches!(standing, Standing::Follows(_)))
    };
    assert!((0..500).any(|_| {
        scene.pass_ms(20);
        is_elected(&scene)
    }));
    scene.cluster.links.lock().unwrap().cut_off = None;
    scene.assert_off_by(0);
}

#[test]
fn leader_with_a_wrong_clock_keeps_the_pace_of_the_majority() {
    for offset_ms in [HOUR_MS, -HOUR_MS] {
        let mut scene = Scene::new([offset_ms, 0, 0]);
        scene.pass_ms(200_000);
        scene.assert_off_by(0);
    }
}

#[test]
fn cluster_that_was_off_for_eight_days_has_the_right_time() {
    for offsets_ms in [[0, 0, 0], [YEARS_10_MS, 0, 0], [0, -YEARS_10_MS, 0], [-HOUR_MS, HOUR_MS, 0]] {
        let mut scene = Scene::new(offsets_ms);
        scene.stop_all_for(8 * DAY_MS);
        scene.start();
        scene.start();
        scene.pass_ms(5_000);
        scene.start();
        scene.assert_off_by(0);
    }
}

#[test]
fn two_restarted_members_believe_the_earlier_clock() {
    let mut scene = Scene::new([DAY_MS, 0, 0]);
    scene.stop_all_for(8 * DAY_MS);
    scene.start();
    scene.start();
    scene.assert_off_by(0);
}

#[test]
fn downtime_of_years_counts_only_with_accept_clock() {
    let mut scene = Scene::new([0; 3]);
    scene.stop_all_for(YEARS_10_MS);
    (0..3).for_each(|_| scene.start());
    scene.pass_ms(3_000);
    let tx = scene.cluster.begin();
    assert!(tx.ms_since_epoch() < scene.greatest.ms_since_epoch() + MINUTE_MS as u64);
    scene.truth.pass(Duration::from_millis(30));

    scene.stop_all_for(0);
    scene.stopped.iter_mut().for_each(|machine| machine.options.accept_clock = true);
    (0..3).for_each(|_| scene.start());
    scene.assert_off_by(0);
}
