package seriatim

import (
	"context"
	"fmt"
	"testing"
	"time"
)

var usualSpare = spareOptions{serializable: true}

// stock gives the current connection spares that no stall of the machine can make too old.
func stock(db *DB, options spareOptions, pointers ...uint64) *sparePool {
	pool := &db.client.conn.Load().spares
	pool.mu.Lock()
	defer pool.mu.Unlock()
	s := pool.findOrAdd(options)
	for _, pointer := range pointers {
		s.spares = append(s.spares, spare{pointer: pointer, arrived: db.client.clock.now().add(time.Hour)})
		pool.unused++
	}
	return pool
}

func (p *sparePool) unusedSpares() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.unused
}

func (a asked) replyChained(body []byte) {
	a.socket.Write(appendFrame(nil, a.op+opReply, flagChained, a.id, body))
}

// replyWithSpare adds the spare 8.
func (a asked) replyWithSpare(body ...byte) { a.replyChained(appendU64(body, 8)) }

func (f *fake) abortedSpare() asked {
	f.t.Helper()
	abort := f.next(opTransaction)
	equal(f.t, abort.body, append(appendU64(nil, 8), actionAbort))
	return abort
}

// commitInSpare starts a transaction in the spare 7, and returns its Commit.
func (f *fake) commitInSpare(ctx context.Context, db *DB) (commit asked, result <-chan error) {
	f.t.Helper()
	stock(db, usualSpare, 7)
	result = inBackground(func() error { return db.Run(ctx, putOne) })
	commit = f.next(opTransaction)
	equal(f.t, commit.flags, flagChained)
	return commit, result
}

var failedInsert = []byte{failureCondition, 0, 0, 0, 0, 1, 't', 1, 'a', 1, 0}

func TestACommitTakesTheNewestSpareWithItsOptionsAndAsksForTheNext(t *testing.T) {
	f, db := fakeAndDB(t)
	stock(db, spareOptions{lifetime: 2 * time.Second, label: "l"}, 6, 7)
	stock(db, usualSpare, 9)
	result := inBackground(func() error {
		return errOf(db.Commit(ctx, putOne, SnapshotIsolation(), Lifetime(2*time.Second), Label("l")))
	})
	commit := f.next(opTransactionExtended)
	const begin, pointer, put = "\x00\xd0\x0f\x00\x00\x01l", "\x07\x00\x00\x00\x00\x00\x00\x00", "\x00\x01t\x01a\x011"
	equal(t, []any{commit.flags, string(commit.body)}, []any{byte(flagChained), begin + pointer + "\x04" + put})
	commit.replyWithSpare(tableReply(1, 0)...)
	check(t, <-result) // The spare's pointer has not passed for a number of the commit.
}

func TestAnUnusedSpareIsAborted(t *testing.T) {
	f, db := fakeAndDB(t)
	commit, result := f.commitInSpare(ctx, db)
	commit.replyWithSpare(failedInsert...)
	is(t, <-result, ErrConditionFailed)
	f.abortedSpare()
	f.quiet(db.client)
}

func TestASpareIsAbortedThoughItsCallerHasLeft(t *testing.T) {
	f, db := fakeAndDB(t)
	leaving, leave := context.WithCancel(ctx)
	commit, result := f.commitInSpare(leaving, db)
	leave()
	is(t, <-result, ErrUnknownOutcome, context.Canceled)
	commit.replyWithSpare(tableReply(1)...)
	f.abortedSpare()
}

func TestADeclinedSpareStartsNoPause(t *testing.T) {
	f, db := fakeAndDB(t)
	for range 2 {
		commit, result := f.commitInSpare(ctx, db)
		commit.reply(tableReply(1)...)
		check(t, <-result)
	}
	pool := &db.client.conn.Load().spares
	equal(t, []int{pool.unusedSpares(), int(pool.due.Load())}, []int{0, 0})
}

func TestAFailedConditionMakesTheNextCommitAsk(t *testing.T) {
	f, db := fakeAndDB(t)
	flagsOfCommit := func() byte {
		result := inBackground(func() error { return db.Run(ctx, putOne) })
		f.next(opTransaction).reply(tableReply()...)
		commit := f.next(opTransaction)
		commit.reply(failedInsert...)
		is(t, <-result, ErrConditionFailed)
		return commit.flags
	}
	equal(t, flagsOfCommit(), 0)
	eventually(t, "two commits within 100 ms", func() bool { return flagsOfCommit() == flagChained })
}

func TestAnotherTransactionsConditionIsNoDecision(t *testing.T) {
	_, db := fakeAndDB(t)
	ended, cancel := context.WithCancelCause(ctx)
	cancel(&ConditionError{})
	equal(t, isDecision(db.client.stopped(ended, nil)), false)
}

func TestAMalformedSpareLeavesItsCommitInDoubt(t *testing.T) {
	f, db := fakeAndDB(t)
	for _, body := range [][]byte{nil, {0}, appendU64(nil, 8), appendU64(tableReply(1), 0)} {
		commit, result := f.commitInSpare(ctx, db)
		commit.replyChained(body)
		err := <-result
		equal(t, OutcomeOf(err), Unknown)
		mentions(t, err, "malformed reply", "spare")
	}
	equal(t, db.client.conn.Load().spares.unusedSpares(), 0)
	f.quiet(db.client)
}

func TestASpareThatWasNotAskedForIsAProtocolError(t *testing.T) {
	f, db := fakeAndDB(t)
	result := inBackground(func() error { return db.Run(ctx, getOne) })
	get, first := f.next(opTransaction), db.client.conn.Load()
	get.replyWithSpare(tableReply(0)...)
	is(t, <-result, ErrProtocol)
	get.replyWithSpare(tableReply(0)...) // Now no request has that ID.
	<-first.failed
	is(t, first.why, ErrProtocol)
	equal(t, first.spares.unusedSpares(), 0)
}

func TestTheSpareOfARepeatedCommitBelongsToTheNewConnection(t *testing.T) {
	f, db := fakeAndDB(t)
	first := db.client.conn.Load()
	commit, result := f.commitInSpare(ctx, db)
	commit.socket.Close()
	again := f.next(opTransaction)
	equal(t, again.body, commit.body)
	again.replyWithSpare(tableReply(1)...)
	check(t, <-result)
	equal(t, []int{first.spares.unusedSpares(), int(first.spares.due.Load())}, []int{0, 0})
	equal(t, f.abortedSpare().socket == again.socket, true)
}

func TestACommitInASpareThatIsInDoubtIsNotRepeated(t *testing.T) {
	f, db := fakeAndDB(t)
	commit, result := f.commitInSpare(ctx, db)
	commit.reply(failureUnknown, 3, 0, 0)
	equal(t, (<-result).(*UnknownOutcomeError).ID, 7)
	f.quiet(db.client)
}

func TestAMissSendsTheWritesAgainAndAsksForNoSpare(t *testing.T) {
	f, db := fakeAndDB(t)
	commit, result := f.commitInSpare(ctx, db)
	commit.reply(failureLost, 3, 0, 0)
	write := f.next(opTransaction)
	sent, _ := afterBegin(write)
	equal(t, string(sent), "\x00\x00\x01t\x01a\x011")
	write.reply(tableReply()...)
	equal(t, len(f.commits()), 0)
	check(t, <-result)
}

func TestRewritingAKeyNeverConflicts(t *testing.T) {
	db, calls := openTables(t, realTableServer(t)), 0
	for i := range 100 {
		check(t, db.Run(ctx, func(tx *TableTx) error { calls++; return tx.PutString("t", "a", fmt.Sprint(i)) }, Retries(0)))
	}
	equal(t, []any{calls, string(must(db.Get(ctx, "t", "a")))}, []any{100, "99"})
}

func TestARealServerHandsOutSpares(t *testing.T) {
	db := openTables(t, realTableServer(t))
	eventually(t, "a spare", func() bool {
		check(t, db.Add(ctx, "n", "a", 1))
		return db.client.conn.Load().spares.unusedSpares() == 1
	})
}

func TestPausesGrowWithEachMiss(t *testing.T) {
	pool, pauses := &sparePool{}, []int{}
	for range 7 {
		pool.noteMiss()
		pauses = append(pauses, pool.skips)
	}
	equal(t, pauses, []int{4, 16, 64, 256, 1024, 4096, 4096})
}

func TestAFullPoolAsksForNoSpare(t *testing.T) {
	_, db := fakeAndDB(t)
	pool := stock(db, usualSpare, make([]uint64, sparesMax-1)...) // Close sends no abort for the pointer 0.
	stock(db, usualSpare, 6, 7)
	for _, want := range [][]any{{uint64(7), false}, {uint64(6), true}} {
		pointer, wantsNext := pool.take(usualSpare, db.client.clock.now())
		equal(t, []any{pointer, wantsNext}, want)
	}
}

func TestEverNewLabelsNeitherGrowThePoolNorDisplaceASpare(t *testing.T) {
	f, db := fakeAndDB(t)
	pool := stock(db, usualSpare, 7)
	for i := range 10 * shelvesMax {
		pool.noteDecision(spareOptions{label: fmt.Sprint(i)}, false)
	}
	equal(t, len(pool.shelves) <= shelvesMax, true)
	for i := range shelvesMax - 1 {
		stock(db, spareOptions{label: fmt.Sprint("stocked ", i)}, 0)
	}
	pool.due.Add(1)
	pool.receive(spareOptions{label: "one too many"}, 8)
	f.abortedSpare()
	pointer, _ := pool.take(usualSpare, db.client.clock.now())
	equal(t, pointer, 7)
}

func TestACloseAbortsTheSpareOfACommitThatIsUnderWay(t *testing.T) {
	eventually(t, "a close without a stall of the machine", func() bool {
		f, db := fakeAndDB(t)
		commit, result := f.commitInSpare(ctx, db)
		pool, closed := stock(db, usualSpare, 7), inBackground(db.Close)
		eventually(t, "the close", func() bool {
			pool.mu.Lock()
			defer pool.mu.Unlock()
			return pool.closed
		})
		commit.replyWithSpare(tableReply(1)...)
		<-closed
		if <-result != nil || len(f.requests) < 2 {
			return false
		}
		equal(t, le.Uint64(f.next(opTransaction).body)+le.Uint64(f.next(opTransaction).body), 7+8)
		return true
	})
}
