//! The only voter of a cluster, restarted while clients connect.
//!
//! `golden/stray-tick` was written by the first release, which refuses it: a founder with 50 commits was killed and restarted under
//! connecting clients until it logged a tick of its idle sequencer. Trailing zeros and unused segments are left out.

use std::sync::Arc;
use std::time::Duration;

use seriatim_core::event::{Event, PointerContext};
use seriatim_core::{ApplyError, CommitNumber, WritePointer};
use seriatim_net::{BugHooks, ClusterStart, Failure, NoBugs, ReplayError, SavedState, StartError, Until, force_new};
use seriatim_quorum::raft::{Memory, Raft, RaftOptions};
use seriatim_quorum::{QuorumCommit, QuorumMember, ReplicatedLog};
use seriatim_wal::{FileName, Log, Recovered, Stamp};

use crate::common::harness::{Harness, Machine};

/// Starts the founder with a new connection in every turn, and commits once.
fn restart_and_commit<P: BugHooks>(machine: &Machine) -> Result<CommitNumber, Failure> {
    machine.clock.pass(Duration::from_secs(40));
    let mut founder: Harness<P> = machine.start_member(&Arc::default());
    for _ in 0..40 {
        founder.open();
        machine.clock.pass(Duration::from_millis(50));
        founder.try_turn()?;
    }
    assert!(founder.leads());
    let client = founder.connect(1);
    let (tx, _) = founder.begin(client);
    Ok(founder.commit(client, tx, &["a"]).unwrap())
}

fn recovered(machine: &Machine) -> Recovered {
    Log::open(machine.disk.clone(), machine.options.log.clone()).unwrap().1
}

#[test]
fn founder_restarted_under_connections_keeps_its_commits() {
    let machine = Machine::of_member(ClusterStart::Founder);
    for run in 1..=5 {
        assert_eq!(restart_and_commit::<NoBugs>(&machine).unwrap(), CommitNumber(run));
        assert_eq!(SavedState::replay(&recovered(&machine), |_| ()).unwrap().published.csn(), CommitNumber(run));
    }
}

#[test]
fn tick_of_an_idle_sequencer_never_reaches_the_log() {
    enum FollowerPublishes {}
    impl BugHooks for FollowerPublishes {
        fn follower_publishes() -> bool {
            true
        }
        fn shadow_replay() -> bool {
            false
        }
    }
    let machine = Machine::of_member(ClusterStart::Founder);
    restart_and_commit::<NoBugs>(&machine).unwrap();
    let failure = restart_and_commit::<FollowerPublishes>(&machine).unwrap_err();
    assert!(matches!(&failure, Failure::Unreplayable(why) if why.starts_with("Tick")), "{failure}");
    assert_eq!(restart_and_commit::<NoBugs>(&machine).unwrap(), CommitNumber(2));
}

fn poisoned() -> Machine {
    let mut machine = Machine::of_member(ClusterStart::Founder);
    machine.options.accept_clock = true;
    for file in std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden/stray-tick")).unwrap() {
        let file = file.unwrap();
        let name = FileName::parse(file.file_name().to_str().unwrap()).unwrap();
        machine
            .disk
            .set_file(name, Some(crate::upgrade::with_unwritten_block(name, std::fs::read(file.path()).unwrap())));
    }
    machine
}

#[test]
fn directory_with_a_stray_tick_opens_with_all_commits() {
    let machine = poisoned();
    for csn in [51, 52] {
        assert_eq!(restart_and_commit::<NoBugs>(&machine).unwrap(), CommitNumber(csn));
    }
    let restored = SavedState::replay_until(&recovered(&poisoned()), Until::Commit(51)).unwrap();
    assert_eq!(restored.published.csn(), CommitNumber(50));
    let machine = poisoned();
    assert_eq!(force_new(machine.disk.clone(), &machine.options, |_| true).unwrap().unwrap().commits, 50);
}

/// The survivor lags: the others issued pointers beyond its window, and their commits are lost.
#[test]
fn forced_cluster_excludes_what_the_others_issued() {
    let others = Machine::of_member(ClusterStart::Founder);
    restart_and_commit::<NoBugs>(&others).unwrap();
    let settled = SavedState::replay(&recovered(&others), |_| ()).unwrap().published.read_pointer();
    let survivor = Machine { disk: others.disk.fork(), ..Machine::of_member(ClusterStart::Founder) };
    restart_and_commit::<NoBugs>(&others).unwrap();
    let lost = SavedState::replay(&recovered(&others), |_| ()).unwrap().published.read_pointer();

    force_new(survivor.disk.clone(), &survivor.options, |_| true).unwrap().unwrap();
    survivor.clock.pass(Duration::from_secs(50));
    assert_eq!(restart_and_commit::<NoBugs>(&survivor).unwrap(), CommitNumber(2));
    let mut state = SavedState::replay(&recovered(&survivor), |_| ()).unwrap().published;
    assert!(state.read_pointer() > lost && !state.next_snapshot().is_visible(lost));
    let end = state.invalid().intervals.last().unwrap().1;
    assert_eq!(state.stores().get(&format!("\0restored/{end}")).unwrap().bound, settled);
}

/// No vote record says that the last entry is committed, and a start applies it all the same.
#[test]
fn verification_replays_the_last_entry_of_a_member() {
    let machine = Machine::of_member(ClusterStart::Founder);
    restart_and_commit::<NoBugs>(&machine).unwrap();
    let (log, found) = Log::open(machine.disk.clone(), machine.options.log.clone()).unwrap();
    let (mut memory, _) = Memory::of_image(found.image.as_ref().unwrap().bytes()).unwrap();
    found.groups().for_each(|group| assert!(memory.take(&group).unwrap()));
    let mut member = Raft::start(log, memory, RaftOptions::default(), Duration::ZERO).unwrap();
    member.drive(Duration::ZERO).unwrap();
    while member.on_commit().unwrap() {}
    let (event, mut payload): (Event, _) = (Event::Refused { tx: WritePointer(7) }, Vec::new());
    event.encode(&mut PointerContext::default(), &mut payload);
    member.append(event.kind() as u8, &payload).unwrap();
    member.prepare_2phase(&Stamp::default()).unwrap().unwrap();
    drop((member, found));

    let expected = ReplayError::Apply(ApplyError::NotOpen { event: "refusal", tx: WritePointer(7) });
    let verified = SavedState::replay(&recovered(&machine), |_| ());
    assert!(matches!(verified, Err(StartError::Replay { source, .. }) if source == expected));
    assert!(matches!(restart_and_commit::<NoBugs>(&machine), Err(Failure::Replay(error)) if error == expected));
}
