//! One *round*: decides the conditions of a batch of small transactions at one snapshot, and commits those that pass with one
//! round trip to the sequencer. Each stays a transaction of its own.
//!
//! The *members* of a round are tested in order, and each gets a basis that names the adds before it (`replication/tally.rs`). If one of
//! those does not commit after all, or another process has added to the counter, the sequencer leaves the member open, and it joins
//! the next round. So does a member whose bound depends on the others. The first member of a round depends on no other, so each round
//! makes progress.
//!
//! **Several table servers** with one hot counter would keep making each other's bases stale. So a server that has met that lets its
//! judges take turns with those of the others, in a queue of the sequencer. A member that is stale too often loses a conflict, and
//! its client's next attempt can reserve the counter.

use std::ops::ControlFlow;
use std::sync::Arc;

use seriatim_core::feed::validation::Basis;
use seriatim_core::feed::{FeedRequest, Follow};
use seriatim_core::{ChangeId, CommitNumber, WritePointer};

use super::stored::{Committer, Judge};
use super::{JUDGES, of_judge};
use crate::commit::conditions::KeyCondition;
use crate::commit::expiry_marks::ExpiryMarks;
use crate::commit::touched::Touched;
use crate::driver::{Postponed, Setback, Stale, ToCommit};
use crate::error::{Error, Outcome};
use crate::replication::{Objection, Tally};
use crate::rows::counter::rows::key_row;
use crate::rows::row::{change_id, split};
use crate::sequencer::ChainedBegins;
use crate::tx::attempt::Beginning;
use crate::tx::contest::Contest;

/// A member loses a conflict once its basis has been stale this often.
const STALE_ROUNDS_MAX: u32 = 16;
/// The longest wait for the commit that has made a basis stale to become durable.
const STALE_WAIT_MS: u32 = 100;

/// A transaction that waits for a round. It is open, and dropping this value aborts it.
pub struct Member<'a> {
    commit: ToCommit<'a>,
    /// A round should see this commit, or the member would be stale again.
    needs: CommitNumber,
    waits: Waits,
    /// The keys that this round has chosen for the member's appends, until they are found to be free.
    appended: Vec<KeyCondition>,
}

/// The rounds that have left a member undecided.
#[derive(Clone, Copy, Default)]
struct Waits {
    rounds: u32,
    /// Those in which its basis was stale.
    stale: u32,
}

impl<'a> Member<'a> {
    pub(crate) fn new(commit: ToCommit<'a>) -> Member<'a> {
        Member { commit, needs: CommitNumber(0), waits: Waits::default(), appended: Vec::new() }
    }

    /// The transaction's write pointer.
    pub fn tx(&self) -> WritePointer {
        self.commit.open.tx()
    }

    fn conditions(&self) -> &[KeyCondition] {
        self.commit.touched.conditions.as_ref().map_or(&[], |conditions| &conditions.list)
    }

    fn has_bounds(&self) -> bool {
        self.conditions().iter().any(KeyCondition::is_bound)
    }

    fn postpone(mut self) -> Decided<'a> {
        // Its owner may drop it at a place that must not wait for the sequencer.
        self.commit.open.may_linger = true;
        self.waits.rounds += 1;
        Decided::Undecided(Box::new(self))
    }

    /// Ends the member with an error. The next attempt reserves the member's counters, if it loses often enough.
    fn fail(self, error: Error) -> Decided<'a> {
        let mut touched = self.commit.touched;
        touched.declare_bounds_as_reads();
        Decided::Failed(Arc::new(error), Lost(Some(touched)))
    }
}

/// What a round has made of a member.
pub enum Decided<'a> {
    /// The transaction has committed with this number.
    Committed(CommitNumber),
    /// The transaction has ended with this error, which other members may share.
    Failed(Arc<Error>, Lost),
    /// The transaction needs a further round.
    Undecided(Box<Member<'a>>),
    /// The conditions hold, but this process has to validate the commit against the feed.
    Postponed(Box<Postponed<'a>>),
}

/// The reads and writes of a failed member, from which its run chooses the queue of the next attempt.
#[derive(Default)]
pub struct Lost(pub(crate) Option<Box<Touched>>);

/// The result of testing one member.
enum Verdict {
    Passes,
    DependsOnOthers,
}

/// Decides and commits transactions that [can share](crate::hosted::Held::can_share_commit) a round trip. Returns their results
/// in the same order. A transaction without conditions may take part, and then commits after the others. The begins in `next` follow
/// the commits.
pub(crate) fn run<'a>(
    beginning: Beginning<'a, '_>,
    members: Vec<Member<'a>>,
    next: &mut ChainedBegins,
) -> Vec<Decided<'a>> {
    let mut round = Round { beginning, next, results: Vec::from_iter(members.iter().map(|_| None)) };
    let mut members = Vec::from_iter(members.into_iter().enumerate());
    // Those that have waited longest come first, so none starves. An add without a bound comes last, where it makes no basis stale.
    members.sort_by_key(|(_, member)| (!member.has_bounds(), u32::MAX - member.waits.rounds));
    round.decide(members);
    round.results.into_iter().map(|result| result.expect("each member has its result")).collect()
}

/// A member, with its index in the results.
type Placed<'a> = (usize, Member<'a>);

struct Round<'a, 'l> {
    beginning: Beginning<'a, 'l>,
    next: &'l mut ChainedBegins,
    results: Vec<Option<Decided<'a>>>,
}

impl<'a> Round<'a, '_> {
    fn decide(&mut self, members: Vec<Placed<'a>>) {
        if members.iter().all(|(_, member)| member.conditions().is_empty()) {
            return self.commit(members, None);
        }
        self.await_needed(&members);
        let bounded = members.iter().flat_map(|(_, member)| member.commit.touched.bounded_rows());
        let hot = self.beginning.backend.hot_keys.guess(JUDGES, bounded.map(|row| change_id(row).adds()));
        let mut contest = Contest::new(JUDGES, hot);
        if let Some(guess) = &mut contest.guess {
            guess.is_right = Some(true);
        }
        match of_judge(self.beginning).begin(&mut contest, None) {
            // The judge stays open until the members have committed, because its end passes the turn on.
            Ok((started, _ends_the_judge)) => {
                let mut judge = Judge::new(self.beginning.driver, &started.snapshot, started.lifetime());
                let passed = self.test_all(&mut judge, members);
                let passed = self.test_appended_keys(&mut judge, passed);
                self.commit(passed, Some(&judge));
            }
            Err(error) => {
                let others = self.fail_conditional(members, error);
                self.commit(others, None);
            }
        }
    }

    /// Waits until the commits that have made members stale are durable.
    fn await_needed(&self, members: &[Placed<'a>]) {
        let Some((_, member)) = members.iter().max_by_key(|(_, member)| member.needs) else { return };
        if member.needs <= member.commit.snapshot.csn {
            return;
        }
        let driver = self.beginning.driver;
        let after = Some(driver.position_of(member.commit.snapshot.csn));
        let needs = Some(member.needs);
        let follow = Follow { feed: driver.feed(), after, skip: 0, needs, wait_ms: STALE_WAIT_MS, bytes_max: 1 };
        // Without the wait, the member is at worst stale once more.
        drop(driver.sequencer().feed(FeedRequest::Follow(follow)));
    }

    /// Fails all members that have conditions, and returns the others.
    fn fail_conditional(&mut self, members: Vec<Placed<'a>>, error: Error) -> Vec<Placed<'a>> {
        let error = Arc::new(error);
        let (others, conditional): (Vec<_>, Vec<_>) =
            members.into_iter().partition(|(_, member)| member.conditions().is_empty());
        for (index, _) in conditional {
            self.results[index] = Some(Decided::Failed(Arc::clone(&error), Lost::default()));
        }
        others
    }

    /// Returns the members that are to commit, in order and each with its basis.
    fn test_all(&mut self, judge: &mut Judge<'_>, members: Vec<Placed<'a>>) -> Vec<Placed<'a>> {
        let mut checked = Vec::with_capacity(members.len());
        for (index, member) in members {
            let open = &member.commit.open;
            match open.check_deadline().and_then(|()| judge.check_tables(open.tx(), member.conditions())) {
                Ok(()) => checked.push((index, member)),
                Err(error) => self.results[index] = Some(member.fail(error)),
            }
        }
        judge.read_ahead(checked.iter().flat_map(|(_, member)| member.conditions()));
        let bounded = checked.iter().flat_map(|(_, member)| member.commit.touched.bounded_rows());
        let mut tally = Tally::new(bounded);
        let mut passed = Vec::with_capacity(checked.len());
        for (index, mut member) in checked {
            if let Some(error) = judge.failed_store(member.conditions()) {
                self.results[index] = Some(Decided::Failed(error, Lost::default()));
                continue;
            }
            match test(judge, &mut member, &mut tally) {
                Ok(Verdict::Passes) => passed.push((index, member)),
                Ok(Verdict::DependsOnOthers) => self.results[index] = Some(member.postpone()),
                Err(error) => self.results[index] = Some(member.fail(error)),
            }
        }
        passed
    }

    /// Returns the members that are still to commit. The keys of appends follow from the tests of all earlier members, so they could
    /// not be read ahead with the other keys.
    fn test_appended_keys(&mut self, judge: &mut Judge<'_>, members: Vec<Placed<'a>>) -> Vec<Placed<'a>> {
        if members.iter().all(|(_, member)| member.appended.is_empty()) {
            return members;
        }
        judge.read_ahead(members.iter().flat_map(|(_, member)| &member.appended));
        let mut passed = Vec::with_capacity(members.len());
        // Once a member has left, the bounds of the later ones have counted adds that do not take place.
        let mut has_gap = false;
        for (index, mut member) in members {
            let keys = std::mem::take(&mut member.appended);
            let decided = if has_gap && member.has_bounds() {
                member.postpone()
            } else if let Some(error) = judge.failed_store(&keys) {
                Decided::Failed(error, Lost::default())
            } else {
                match judge.first_failure(&keys, None) {
                    Ok(None) => {
                        passed.push((index, member));
                        continue;
                    }
                    Ok(Some(_taken)) => {
                        member.commit.touched.conditions.as_mut().expect("it has appends").skip_numbers();
                        member.postpone()
                    }
                    Err(error) => member.fail(error),
                }
            };
            self.results[index] = Some(decided);
            has_gap = true;
        }
        passed
    }

    /// Sends the commits. Only those that `judge` has tested have a basis.
    fn commit(&mut self, members: Vec<Placed<'a>>, judge: Option<&Judge<'_>>) {
        // Without a judge the sequencer has just failed, and the errors must not wait for it again.
        if members.is_empty() && (judge.is_none() || self.next.wanted.is_empty()) {
            return;
        }
        let places = Vec::from_iter(members.iter().map(|(index, member)| (*index, member.waits)));
        let mut setbacks = Vec::from_iter(members.iter().map(|_| None));
        let commits = members.into_iter().map(|(_, member)| member.commit);
        let ends = self.beginning.driver.commit_all(commits, self.next, |at, setback| setbacks[at] = Some(setback));
        // A commit in doubt may still arrive, and its link would hold if a member before it committed in a later round, with
        // another total.
        let has_doubt = ends.iter().any(|end| end.as_ref().is_err_and(|error| error.outcome() == Outcome::Unknown));
        for (((index, waits), end), setback) in places.into_iter().zip(ends).zip(setbacks) {
            self.results[index] = Some(match (setback, end) {
                (Some(Setback::Stale(stale)), _) => {
                    let judge = judge.expect("only a tested member has a basis");
                    let waits = Waits { stale: if has_doubt { STALE_ROUNDS_MAX } else { waits.stale + 1 }, ..waits };
                    self.after_stale(judge, *stale, waits)
                }
                (Some(Setback::Postponed(postponed)), _) => Decided::Postponed(postponed),
                (Some(Setback::Lost(mut touched)), Err(error)) => {
                    touched.declare_bounds_as_reads();
                    Decided::Failed(Arc::new(error), Lost(Some(touched)))
                }
                (_, Err(error)) => Decided::Failed(Arc::new(error), Lost::default()),
                (_, Ok(end)) => Decided::Committed(end.csn.unwrap_or_default()),
            });
        }
    }

    fn after_stale(&self, judge: &Judge<'_>, stale: Stale<'a>, waits: Waits) -> Decided<'a> {
        let Stale { commit, link, csn } = stale;
        // A link without a transaction can only have been broken from outside this round.
        if link.after.is_none() {
            self.beginning.backend.hot_keys.lost(JUDGES, link.id, true);
        }
        let member = Member { needs: csn, waits, ..Member::new(commit) };
        if waits.stale < STALE_ROUNDS_MAX {
            return member.postpone();
        }
        let error = match counter_of(&member.commit.touched, link.id) {
            Ok((table, key)) => judge.conflict(member.tx(), table, key),
            Err(error) => error,
        };
        member.fail(error)
    }
}

/// Tests one member after those whose adds are in `tally`. If it passes, it gets its basis, and its own adds are entered.
fn test(judge: &Judge<'_>, member: &mut Member<'_>, tally: &mut Tally) -> Result<Verdict, Error> {
    let (tx, has_bounds, hooks) = (member.tx(), member.has_bounds(), judge.hooks());
    let ToCommit { snapshot, touched, prepared, .. } = &mut member.commit;
    let Some(conditions) = &touched.conditions else { return Ok(Verdict::Passes) };
    let marks = ExpiryMarks::default();
    let objection = judge.test_each(&conditions.list, Some(Committer { tx, marks: &marks }), |condition, value| {
        Ok(tally.test(condition, value, hooks)?.map_or(ControlFlow::Continue(()), ControlFlow::Break))
    })?;
    match objection {
        Some(Objection::Refused(failed)) => return Err(judge.refusal((tx, snapshot), conditions, failed)),
        Some(Objection::DependsOnOthers) => return Ok(Verdict::DependsOnOthers),
        None => {}
    }
    marks.add_to(touched);
    if !touched.numbers.is_empty() {
        // The entry of an earlier round has other numbers.
        *prepared = None;
        touched.start_over();
        let base = hooks.append_base(judge.pointer(), tx);
        member.appended = touched.appended_keys(base)?;
        touched.enter_numbers(tx, base)?;
    }
    if has_bounds {
        let links = tally.enter(tx, &touched.writes, hooks)?;
        touched.conditions.as_mut().expect("it has bounds").basis = Basis { read_at: judge.snapshot.csn, links };
    }
    Ok(Verdict::Passes)
}

/// The table and the key of the counter to which a transaction adds, and whose adds have this change ID.
fn counter_of(touched: &Touched, id: ChangeId) -> Result<(String, Vec<u8>), Error> {
    let row = touched.writes.rows().filter_map(key_row).find(|row| change_id(row).adds() == id);
    Ok(split(&row.expect("each link is that of an add"))?)
}
