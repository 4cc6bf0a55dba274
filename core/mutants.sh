#!/usr/bin/env bash
# Breaks one ordering or check of the decided state at a time, in a copy, and demands that its model fails: a model that
# passes whatever is done to the code proves nothing.
#
#   core/mutants.sh [COUNT]     the first so many of the list; all of them without
set -euo pipefail
cd "$(dirname "$0")/.."
count=${1:-1000}
copy=target/mutants/house
target=$PWD/target/mutants/built
unset RUSTFLAGS
made=0 survived=0

# The whole house, for its rooms share one lock file. It begins with what was built for the models, in a place of its own: cargo
# would take the broken rooms for the whole ones afterwards.
rm -rf "$copy" "$target"
mkdir -p "$copy"
if [ -d target/loom ]; then cp -a target/loom "$target"; fi
# Its settings come from the house around it; a second copy of them would be read beside.
git ls-files -z --cached --others --exclude-standard -- ':!.cargo' | tar --null --files-from=- --create | tar --extract --directory "$copy"

mutant() { # mutant NAME MODEL FILE FROM TO
    if ((made == count)); then return; fi
    made=$((made + 1))
    local name=$1 model=$2 file=$3
    FROM=$4 TO=$5 perl -0pi -e '
        my ($from, $to) = @ENV{"FROM", "TO"};
        my $times = () = /\Q$from\E/g;
        die "$ARGV holds what this mutant changes $times times, not once: $from\n" if $times != 1;
        s/\Q$from\E/$to/' "$copy/core/src/$file"
    local code=0
    (cd "$copy" && MUTANT=1 cargo loom --quiet --config "build.target-dir='$target'" "$model" -- --nocapture >../said 2>&1) || code=$?
    cp "core/src/$file" "$copy/core/src/$file"
    # Only a model that ran and failed has found anything.
    if ((code != 0)) && ! grep -qE '^(fault: |test result: FAILED. 0 passed; 1 failed;)' target/mutants/said; then
        echo "$name did not get as far as its model:" >&2
        head -n 20 target/mutants/said >&2
        exit 2
    elif ((code == 0)) && ! grep -q '^test result: ok. 1 passed;' target/mutants/said; then
        echo "there is no model $model" >&2
        exit 2
    elif ((code == 0)); then
        echo "SURVIVED  $name: $model passes" >&2
        survived=$((survived + 1))
    else
        echo "found     $name: $model fails"
    fi
}

mutant "a begin on its way does not hold the visibility bound" the_floor_stays_below_begins_on_their_way current.rs \
    'old.begins_below.is_some() || old.reclaimed.load(Ordering::Acquire)' 'true'
mutant "buckets are not claimed" of_two_commits_with_a_common_id_one_wins conflict.rs \
    'head.compare_exchange(mark, mark | 1,' 'head.compare_exchange(mark, mark,'
mutant "a bucket in other hands counts as claimed" of_two_commits_with_a_common_id_one_wins conflict.rs \
    '            buckets.contains(&bucket)' '            true'
mutant "an eviction leaves no mark" what_is_evicted_is_not_overlooked conflict.rs \
    'self.raise_mark(CommitNumber(base + u64::from(before)));' ''
mutant "a transaction has two owners" commit_and_expiry_have_one_winner table/guards.rs \
    'OPEN | REFUSED => {' 'OPEN | REFUSED | DECIDING if word != 0 => {'
mutant "an abort takes what somebody decides" commit_and_abort_have_one_winner table/guards.rs \
    'OPEN | REFUSED => {' 'OPEN | REFUSED | DECIDING if word != 0 => {'
mutant "a bucket is released before its stores are seen" of_two_commits_with_a_common_id_one_wins conflict.rs \
    'head.store(head.load(Ordering::Relaxed) & !1, Ordering::Release);' \
    'head.store(head.load(Ordering::Relaxed) & !1, Ordering::Relaxed);'
mutant "a claim does not see the stores before it" of_two_commits_of_one_new_id_into_a_full_bucket_one_wins conflict.rs \
    'mark | 1, Ordering::Acquire, Ordering::Relaxed)' 'mark | 1, Ordering::Relaxed, Ordering::Relaxed)'
mutant "two inserts into a full bucket do not see each other" \
    of_two_commits_of_one_new_id_into_a_full_bucket_one_wins conflict.rs \
    'head.compare_exchange(mark, mark | 1,' 'head.compare_exchange(mark, mark,'
mutant "a refused commit stores what it wrote" a_refused_commit_leaves_no_trace sequencer.rs \
    'drop(claims);' 'claims.store(self.ring.last_commit(), changes); drop(claims);'
mutant "what was evicted counts as free" what_is_evicted_is_not_overlooked conflict.rs \
    'if written.unwrap_or(mark).max(' 'if written.unwrap_or_default().max('
mutant "an end is seen before its ticket" commit_and_abort_have_one_winner table/guards.rs \
    'self.before & !STATE_MASK | state, Ordering::Release)' 'self.before & !STATE_MASK | state, Ordering::Relaxed)'
mutant "a truncation does not wait for begins on their way" a_truncation_waits_for_begins_on_their_way current.rs \
    'self.replaced.front().map_or(self.settled, |oldest| oldest.settled)' 'self.settled'
mutant "a slot is given away before its event is there" a_slot_has_one_owner ring.rs \
    'slot.stamp.store(ticket + 1, Ordering::Release);' 'slot.stamp.store(ticket + 1, Ordering::Relaxed);'
mutant "an end is told the ticket of a later transaction" a_late_end_does_not_meet_the_next_transaction table/guards.rs \
    'if self.is_still(at, word) {' 'if true {'
mutant "a commit does not count the checkpoints before it" a_commit_counts_the_checkpoints_before_it sequencer.rs \
    'if known != named {' 'if known != named && false {'
mutant "a checked set is taken whatever its digest" a_commit_in_two_steps_takes_the_set_that_it_names pending.rs \
    '|_, set| set.digest == digest' '|_, set| set.digest == digest || true'
mutant "capacity is checked and reserved in two steps" racing_checks_keep_the_limit_exact pending.rs \
    'self.usage.fetch_update(Ordering::Relaxed, Ordering::Relaxed, add).is_ok()' \
    'add(self.usage.load(Ordering::Relaxed)).map(|_| self.usage.fetch_add(amount, Ordering::Relaxed)).is_some()'
mutant "the label limit is not checked under the lock" racing_labels_keep_the_limit_exact labels.rs \
    'Entry::Vacant(_) if texts.len() == CAPACITY' 'Entry::Vacant(_) if false'
mutant "the full flag is read after the lookup" racing_threads_agree_on_the_last_label labels.rs \
    'if was_full {' 'if was_full || self.is_full() {'
mutant "a sliced commit misses what commits after its check" sliced_and_small_commit_have_one_winner large_slot.rs \
    'self.csn.is_none() && self.lost.is_none()' 'false'
mutant "a sliced commit leaves before it has stored" sliced_and_small_commit_have_one_winner sequencer/large.rs \
    'self.store(usize::MAX);' 'self.sequencer.large.release(); self.store(usize::MAX);'

echo "$made mutants, $survived survived"
((survived == 0))
