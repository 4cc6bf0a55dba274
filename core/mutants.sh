#!/usr/bin/env bash
# Mutation test of the loom models: breaks one ordering or check at a time in a copy of the code, and requires the
# matching model to fail. A model that passes on broken code proves nothing.
#
#   core/mutants.sh [COUNT]     runs the first COUNT mutants; default: all
set -euo pipefail
cd "$(dirname "$0")/.."
count=${1:-1000}
copy=target/mutants/workspace
target=$PWD/target/mutants/built
unset RUSTFLAGS
made=0 survived=0

# Copy the whole workspace, because its crates share one lock file. Build in a copy of the models' target directory:
# otherwise cargo would later mistake the mutated crates for the originals.
rm -rf "$copy" "$target"
mkdir -p "$copy"
if [ -d target/loom ]; then cp -a target/loom "$target"; fi
# The copy inherits .cargo from the enclosing workspace; cargo would merge a second one with it.
git ls-files -z --cached --others --exclude-standard -- ':!.cargo' | tar --null --files-from=- --create | tar --extract --directory "$copy"

mutant() { # mutant NAME MODEL FILE FROM TO
    if ((made == count)); then return; fi
    made=$((made + 1))
    local name=$1 model=$2 file=$3
    FROM=$4 TO=$5 perl -0pi -e '
        my ($from, $to) = @ENV{"FROM", "TO"};
        my $times = () = /\Q$from\E/g;
        die "$ARGV contains the pattern $times times, not once: $from\n" if $times != 1;
        s/\Q$from\E/$to/' "$copy/core/src/$file"
    local code=0
    (cd "$copy" && MUTANT=1 cargo loom --quiet --config "build.target-dir='$target'" "$model" -- --nocapture >../output 2>&1) || code=$?
    cp "core/src/$file" "$copy/core/src/$file"
    # Only a model that ran and failed has found anything. After loom's own findings, the unwinding aborts the test without a result.
    if ((code != 0)) && ! grep -qE '^(fault: |Causality violation: |deadlock; |test result: FAILED. 0 passed; 1 failed;)' target/mutants/output; then
        echo "$name failed before its model ran:" >&2
        head -n 20 target/mutants/output >&2
        exit 2
    elif ((code == 0)) && ! grep -q '^test result: ok. 1 passed;' target/mutants/output; then
        echo "there is no model $model" >&2
        exit 2
    elif ((code == 0)); then
        echo "SURVIVED  $name: $model passes" >&2
        survived=$((survived + 1))
    else
        echo "found     $name: $model fails"
    fi
}

mutant "an unpublished begin does not hold the visibility bound" floor_stays_below_unpublished_begins current.rs \
    'old.reclaimed.load(Ordering::Acquire)' 'true'
mutant "an unretired batch does not hold the visibility bound" floor_stays_below_unpublished_begins current.rs \
    'self.retire();
        // Reclamation' '// Reclamation'
mutant "buckets are not claimed" commits_with_a_common_id_have_one_winner conflict.rs \
    'head.compare_exchange(mark, mark | 1,' 'head.compare_exchange(mark, mark,'
mutant "another thread's bucket counts as claimed" commits_with_a_common_id_have_one_winner conflict.rs \
    '            buckets.contains(&bucket)' '            true'
mutant "an eviction leaves no mark" eviction_hides_no_conflict conflict.rs \
    'self.raise_mark(evicted);' ''
mutant "a transaction has two owners" commit_and_expiry_have_one_winner table/guards.rs \
    'OPEN | REFUSED => {' 'OPEN | REFUSED | DECIDING if word != 0 => {'
mutant "an abort takes a transaction that another thread holds" commit_and_abort_have_one_winner table/guards.rs \
    'OPEN | REFUSED => {' 'OPEN | REFUSED | DECIDING if word != 0 => {'
mutant "a bucket is released before its stores are seen" commits_with_a_common_id_have_one_winner conflict.rs \
    'head.store(head.load(Ordering::Relaxed) & !1, Ordering::Release);' \
    'head.store(head.load(Ordering::Relaxed) & !1, Ordering::Relaxed);'
mutant "a claim does not see the stores before it" inserts_into_a_full_bucket_have_one_winner conflict.rs \
    'mark | 1, Ordering::Acquire, Ordering::Relaxed)' 'mark | 1, Ordering::Relaxed, Ordering::Relaxed)'
mutant "two inserts into a full bucket do not see each other" \
    inserts_into_a_full_bucket_have_one_winner conflict.rs \
    'head.compare_exchange(mark, mark | 1,' 'head.compare_exchange(mark, mark,'
mutant "a refused commit stores what it wrote" a_refused_commit_leaves_no_trace sequencer.rs \
    'drop(claims);' 'claims.store(self.ring.last_commit(), changes); drop(claims);'
mutant "an evicted ID never conflicts" eviction_hides_no_conflict conflict.rs \
    'if written.unwrap_or(mark).max(' 'if written.unwrap_or_default().max('
mutant "an end is seen before its ticket" commit_and_abort_have_one_winner table/guards.rs \
    'self.before & !STATE_MASK | state, Ordering::Release)' 'self.before & !STATE_MASK | state, Ordering::Relaxed)'
mutant "a truncation does not wait for unpublished begins" truncation_waits_for_unpublished_begins current.rs \
    'oldest_reclaimed.or(oldest_replaced).unwrap_or(self.settled)' 'self.settled'
mutant "a slot is published before its event" a_slot_has_one_owner ring.rs \
    'slot.stamp.store(ticket + 1, Ordering::Release);' 'slot.stamp.store(ticket + 1, Ordering::Relaxed);'
mutant "an abort gets the ticket of a later transaction" late_abort_ignores_a_reused_entry table/guards.rs \
    'if self.is_unchanged(at, word) {' 'if true {'
mutant "a commit does not count the checkpoints before it" a_commit_counts_the_checkpoints_before_it sequencer.rs \
    'if known != named {' 'if known != named && false {'
mutant "a checked set is taken whatever its digest" two_step_commit_takes_the_set_with_its_digest pending.rs \
    '|_, set| set.digest == digest' '|_, set| set.digest == digest || true'
mutant "capacity is checked and reserved in two steps" racing_checks_keep_the_limit_exact pending.rs \
    'self.usage.try_update(Ordering::Relaxed, Ordering::Relaxed, add).is_ok()' \
    'add(self.usage.load(Ordering::Relaxed)).map(|_| self.usage.fetch_add(amount, Ordering::Relaxed)).is_some()'
mutant "the label limit is not checked under the lock" racing_labels_keep_the_limit_exact labels.rs \
    'Entry::Vacant(_) if texts.len() == CAPACITY' 'Entry::Vacant(_) if false'
mutant "a label added by another thread is missed" racing_threads_agree_on_the_last_label labels.rs \
    'Entry::Occupied(known) => *known.get()' 'Entry::Occupied(_) => LabelId::NONE'
mutant "a sliced commit misses what commits after its check" sliced_and_small_commit_have_one_winner sliced_slot.rs \
    'self.csn.is_none() && self.lost.is_none()' 'false'
mutant "a sliced commit leaves before it has stored" sliced_and_small_commit_have_one_winner sequencer/sliced.rs \
    'self.store(usize::MAX);' 'self.sequencer.large.release(); self.store(usize::MAX);'
mutant "a bulk releases a bucket before its stores are seen" bulk_and_single_commit_have_one_winner conflict/bulk.rs \
    'store(mark << 1, Ordering::Release);' 'store(mark << 1, Ordering::Relaxed);'
mutant "a plain commit overlooks a sliced one" plain_commit_and_a_rival_have_one_winner sequencer/bulk.rs \
    'changes).is_err() || self.large.is_taken()' 'changes).is_err()'
mutant "a bulk passes over a claimed bucket" bulk_and_single_commit_have_one_winner conflict/bulk.rs \
    'if is_among(covered(at), id) {' 'if is_among(covered(at), id) || true {'
mutant "a turn takes its pointers before its snapshot" turns_side_by_side_begin_apart sequencer/begins.rs \
    'Ok((snapshot, self.pointers.take(slot, count)?))' \
    'let (_, block) = (snapshot, self.pointers.take(slot, count)?); Ok((self.current.load(&guard), block))'
mutant "a turn takes its pointers in two steps" turns_side_by_side_begin_apart pointers.rs \
    'self.next.update().fetch_add(u64::from(count), Ordering::Release);' \
    'self.next().0; self.next.update().store(first + u64::from(count), Ordering::Relaxed);'
mutant "a turn passes over another turn's bucket" turns_side_by_side_have_one_winner conflict/bulk.rs \
    'if is_among(covered(at), id) {' 'if is_among(covered(at), id) || true {'
mutant "a worker's tick jumps before it takes the lock" workers_tick_is_logged_before_its_pointers pointers.rs \
    'let mut ticks = self.ticks.lock().unwrap_or_else(PoisonError::into_inner);
            ticks.extend(self.tick(now_ms));' \
    'let tick = self.tick(now_ms); self.ticks.lock().unwrap().extend(tick);'
mutant "a pointer is seen before its slot" a_taken_pointer_has_its_ticket pointers.rs \
    'fetch_add(u64::from(count), Ordering::Release);' 'fetch_add(u64::from(count), Ordering::Relaxed);'
mutant "a refused transaction is settled" settle_and_refusal_have_one_order sequencer.rs \
    'Hold::Held(held) if held.was_refused() => None,' 'Hold::Held(held) if held.was_refused() && false => None,'
mutant "a plain begin does not look again after its pointer" plain_begin_is_covered_by_the_log_or_waits sequencer/admission.rs \
    'let mut awaited = admit_plain()?;' 'let mut awaited = None;'
mutant "a doorbell is rung before its news is seen" doorbell_loses_no_news doorbell.rs \
    'swap(RUNG, Ordering::Release)' 'swap(RUNG, Ordering::Relaxed)'
mutant "a thread sleeps although its doorbell was rung" doorbell_loses_no_news doorbell.rs \
    '!= Err(RUNG)' '!= Err(ASLEEP)'
mutant "a piece is logged without holding its transaction" staged_piece_goes_with_its_transaction sequencer/feeds.rs \
    'let _held = match' 'let _ = match'
mutant "a bulk checks and takes a tail's space in two steps" racing_writes_keep_the_tail_limit_exact sequencer/bulk.rs \
    'admit_bulk(feed, candidates);' 'admit_bulk(feed, candidates); drop(ledger); let mut ledger = self.ledger();'
mutant "an entry takes its ticket outside the mutex" entry_has_its_commit_and_precedes_a_removal sequencer/feeds.rs \
    'let decision = self.decide(tx, held, changes, scratch, Some(entry));' \
    'drop(ledger); let decision = self.decide(tx, held, changes, scratch, Some(entry));
    let mut ledger = self.ledger(); if ledger.accounts.is_empty() { return Ok(decision); }'
mutant "a bulk adds its rows after it has unlocked" range_sees_every_entry_before_its_commit sequencer/bulk.rs \
    'if ledger.ranges.is_used() {' 'drop(ledger); let mut ledger = self.ledger(); if ledger.ranges.is_used() {'

echo "$made mutants, $survived survived"
((survived == 0))
