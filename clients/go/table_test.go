package seriatim

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"
)

func openTables(t testing.TB, address string, options ...Option) *DB {
	db := must(OpenTables(ctx, address, append(options, WithTimeout(time.Minute), WithReplyTimeout(time.Minute))...))
	t.Cleanup(func() { db.Close() })
	return db
}

func fakeAndDB(t *testing.T) (*fake, *DB) {
	f := newFake(t)
	f.tables.Store(true)
	return f, openTables(t, f.address)
}

// The fake's transaction is number 7.
func tableReply(result ...byte) []byte { return append(appendU64([]byte{0}, 7), result...) }

func (f *fake) aborted() {
	f.t.Helper()
	equal(f.t, f.next(opTransaction).body, append(appendU64(nil, 7), actionAbort))
}

func (f *fake) follow(db *DB) (follower *Follower) {
	opened := inBackground(func() (err error) { follower, err = db.Follow(ctx, FollowOptions{}); return err })
	f.next(opFollow).reply(feedReply('0', "")...)
	check(f.t, <-opened)
	return follower
}

// feedReply has one byte as its cursor and position, and an empty commit for each byte of commits.
func feedReply(at byte, commits string) []byte {
	b := []byte{1, at, 0, 1, at}
	for _, position := range []byte(commits) {
		b = append(appendU64(append(b, 1, position), 7), 0, 0, 0)
	}
	return b
}

func putOne(tx *TableTx) error { return tx.PutString("t", "a", "1") }
func getOne(tx *TableTx) error { return errOf(tx.Get(ctx, "t", "a")) }

func TestTablesRefuseBadArgumentsWithoutARequest(t *testing.T) {
	f, db := fakeAndDB(t)
	long, large := strings.Repeat("k", keyBytesMax+1), make([]byte, bodyBytesMax)
	check(t, db.Run(ctx, func(tx *TableTx) error {
		for _, err := range []error{
			errOf(tx.Get(ctx, "t", long)), tx.Scan("t", Limit(-1)).Err(), tx.Scan("t", nil).Err(), tx.Scan("t", Prefix(long)).Err(),
			tx.Scan("t", Prefix("user:"), StartAt("7")).Err(), errOf(tx.Count(ctx, "t", TuplePrefix("a"), EndBefore(Key("b")))),
		} {
			is(t, err, ErrInvalidArgument)
		}
		return nil
	}))
	for _, err := range []error{
		db.Run(ctx, nil), errOf(RunValue[int](ctx, db, nil)), db.Run(ctx, putOne, Long()), errOf(db.Snapshot(ctx, Lifetime(0))),
		errOf(db.Settle(ctx, 0)), db.RemoveHolder(ctx, ""), errOf(db.Follow(ctx, FollowOptions{After: "\xff"})),
		errOf(db.client.Begin(ctx, Serializable())), errOf(db.client.Begin(ctx, SnapshotIsolation())), errOf(Entry{}.Counter()),
		db.Run(ctx, putOne, Serializable(), SnapshotIsolation()), errOf(db.Snapshot(ctx, Serializable())),
		db.Run(ctx, putOne, Fingerprint("body")), db.Delete(ctx, "t", "a", IdempotencyKey("k"), Fingerprint([]byte("body"))),
		errOf(f.follow(db).FirstCopy(ctx, Label("ignored"))),
	} {
		is(t, err, ErrInvalidArgument)
	}
	for _, unchecked := range []func(tx *TableTx){
		func(tx *TableTx) { tx.Put("\xff", "a", nil) }, func(tx *TableTx) { tx.Emit(long[:256], nil) },
		func(tx *TableTx) { tx.Delete("t", long) }, func(tx *TableTx) { tx.Put("t", "a", large) },
		func(tx *TableTx) { tx.Scan("t", Prefix("user:"), StartAt("7")).Next(ctx) },
	} {
		is(t, db.Run(ctx, func(tx *TableTx) error { defer unchecked(tx); return putOne(tx) }), ErrInvalidArgument)
	}
	is(t, db.Run(ctx, func(tx *TableTx) error { tx.writes.bytes = txBytesMax; return putOne(tx) }), ErrInvalidArgument)
	is(t, db.Run(cancelled, putOne), context.Canceled)
	f.quiet(db.client)
	db.Close()
	is(t, db.Run(ctx, putOne), ErrClosed)
}

func TestATableTxIsSharedUntilItsFunctionReturns(t *testing.T) {
	db := openTables(t, realTableServer(t))
	var scan *Scan
	kept := must(RunValue(ctx, db, func(tx *TableTx) (*TableTx, error) {
		var results []<-chan error
		for range 8 {
			results = append(results, inBackground(func() error { return errors.Join(tx.Add("n", "a", -1), getOne(tx)) }))
		}
		for _, result := range results {
			check(t, <-result)
		}
		value := []byte("old")
		check(t, errors.Join(tx.Put("t", "a", value), tx.Put("t", "empty", nil), tx.Add("n", "b", 1)))
		copy(value, "new")
		scan = tx.Scan("n")
		scan.All(ctx)(func(Entry, error) bool { return false })
		equal(t, must(scan.Entry().Counter()), -8)
		return tx, nil
	}))
	equal(t, must(db.GetMany(ctx, "t", "a", "absent", "empty")), [][]byte{[]byte("old"), nil, {}})
	snapshot := must(db.Snapshot(ctx))
	snapshot.Close()
	var scanErr error
	scan.All(ctx)(func(_ Entry, err error) bool { scanErr = err; return false })
	for _, err := range []error{putOne(kept), getOne(kept), scanErr, errOf(snapshot.Get(ctx, "t", "a"))} {
		is(t, err, ErrTxDone)
	}
}

func TestANestedFailureIsTheFunctionsOwnError(t *testing.T) {
	_, db := fakeAndDB(t)
	for _, nested := range []error{&ConflictError{}, &UnknownOutcomeError{ID: 9}} {
		attempts := 0
		value, err := RunValue(ctx, db, func(*TableTx) (int, error) { attempts++; return 5, nested })
		equal(t, []any{attempts, value, OutcomeOf(err)}, []any{1, 0, NotCommitted})
	}
}

func TestAPanicAbortsTheTableTx(t *testing.T) {
	f, db := fakeAndDB(t)
	result := inBackground(func() (err error) {
		defer func() { err = fmt.Errorf("%v", recover()) }()
		return db.Run(ctx, func(tx *TableTx) error { getOne(tx); panic("bug") })
	})
	f.next(opTransaction).reply(tableReply(0)...)
	equal(t, (<-result).Error(), "bug")
	f.aborted()
}

func TestACancelledTableBeginIsAbortedAtItsReply(t *testing.T) {
	f, db := fakeAndDB(t)
	try := func(begin func(context.Context, ...TxOption) (*TableSnapshot, error), op opcode, reply []byte) {
		leaving, leave := context.WithCancel(ctx)
		result := inBackground(func() error { return errOf(begin(leaving)) })
		request := f.next(op)
		leave()
		is(t, <-result, context.Canceled)
		request.reply(reply...)
		f.aborted()
	}
	try(db.Snapshot, opTransaction, tableReply())
	try(f.follow(db).FirstCopy, opFollow, appendU64(feedReply('1', ""), 7))
}

func TestACallCancelledBehindAnotherPreventsTheCommit(t *testing.T) {
	f, db := fakeAndDB(t)
	is(t, db.Run(ctx, func(tx *TableTx) error {
		first := inBackground(func() error { return errors.Join(putOne(tx), getOne(tx)) })
		request := f.next(opTransaction)
		is(t, errOf(tx.Get(cancelled, "t", "b")), context.Canceled)
		request.reply(tableReply(0)...)
		return <-first
	}), context.Canceled)
	f.aborted()
}

func TestATableCommitWithoutAClearReplyIsInDoubt(t *testing.T) {
	for _, fault := range []func(*DB, asked, func()){
		func(_ *DB, _ asked, cancel func()) { cancel() },
		func(db *DB, _ asked, _ func()) { db.Close() },
		func(_ *DB, commit asked, _ func()) { commit.reply(tableReply()...) },
		func(_ *DB, commit asked, _ func()) { commit.reply(append(appendU64([]byte{0}, 8), 1)...) },
		func(_ *DB, commit asked, _ func()) { commit.reply(failureConflict, 3, 0, 0) },
		func(_ *DB, commit asked, _ func()) { commit.reply(failureUnknown, 3, 0, 0) },
	} {
		f, db := fakeAndDB(t)
		leaving, leave := context.WithCancel(ctx)
		result := inBackground(func() error { return db.Run(leaving, putOne) })
		f.next(opTransaction).reply(tableReply()...)
		fault(db, f.next(opTransaction), leave)
		equal(t, (<-result).(*UnknownOutcomeError).ID, 7)
		leave()
	}
}

func TestAMalformedTableReadAborts(t *testing.T) {
	f, db := fakeAndDB(t)
	try := func(read func(*TableTx) error, results ...[]byte) {
		for _, result := range results {
			ran := inBackground(func() error { return db.Run(ctx, read) })
			f.next(opTransaction).reply(tableReply(result...)...)
			is(t, <-ran, ErrProtocol)
			f.aborted()
		}
	}
	try(getOne, nil, []byte{0, 0}, []byte{2}, []byte{1, 5, 'a'})
	try(func(tx *TableTx) error {
		for scan := tx.Scan("t"); scan.Next(ctx); {
		}
		return nil
	}, nil, []byte{1}, []byte{0, 1, 'a'}, []byte{1, 1, 'a', 0, 1, 'a', 0})
	try(func(tx *TableTx) error {
		tx.Scan("t", StartAt("b"), EndBefore("d")).Next(ctx)
		return nil
	}, []byte{0, 1, 'a', 0, 1, 'b', 0}, []byte{0, 1, 'b', 0, 1, 'd', 0}, []byte{0, 1, 'b', 0, 1, 'e', 0, 1, 'c', 0})
}

func TestAFollowerNeverPassesAnUnreturnedCommit(t *testing.T) {
	f, db := fakeAndDB(t)
	follower := f.follow(db)
	next := func() error { return errOf(follower.Next(ctx)) }
	result := inBackground(next)
	f.next(opFollow).reply(append(feedReply('3', "12"), 9)...)
	is(t, <-result, ErrProtocol)
	equal(t, follower.Position(), "0")
	result = inBackground(next)
	f.next(opFollow).reply(feedReply('3', "12")...)
	check(t, <-result)
	equal(t, follower.Position(), "1")
	equal(t, must(follower.Poll(ctx, 0))[0].Position, "2")
	equal(t, follower.Position(), "3")
}

func TestAnAcknowledgeOvertakesAWaitingPoll(t *testing.T) {
	f, db := fakeAndDB(t)
	follower := f.follow(db)
	polled := inBackground(func() error { return errOf(follower.Next(ctx)) })
	stale := f.next(opFollow)
	acknowledged := inBackground(func() error { return follower.Acknowledge(ctx, "5") })
	f.next(opFollow).reply(feedReply('5', "")...)
	check(t, <-acknowledged)
	stale.reply(feedReply('1', "1")...)
	again := f.next(opFollow)
	equal(t, again.body[:4], []byte{followPoll, 0, 1, '5'})
	again.reply(feedReply('6', "6")...)
	check(t, <-polled)
	equal(t, follower.Position(), "6")
}

func TestAPendingCallPreventsTheCommit(t *testing.T) {
	f, db := fakeAndDB(t)
	is(t, db.Run(ctx, func(tx *TableTx) error {
		pending := inBackground(func() error { putOne(tx); getOne(tx); return putOne(tx) })
		request := f.next(opTransaction)
		is(t, tx.commit(ctx), ErrInvalidArgument) // as if the function had returned here
		request.reply(tableReply(0)...)
		is(t, <-pending, ErrInvalidArgument)
		return nil
	}), ErrInvalidArgument)
	f.aborted()
}

func TestOnlyTheTableTxsOwnFailureIsRetried(t *testing.T) {
	f, db := fakeAndDB(t)
	attemptsWith := func(replace func(error) error) (attempts int) {
		result := inBackground(func() error {
			return db.Run(ctx, func(tx *TableTx) error {
				if attempts++; attempts > 1 {
					return nil
				}
				return replace(getOne(tx))
			})
		})
		f.next(opTransaction).reply(failureLost, 3, 0, 0)
		<-result
		return attempts
	}
	equal(t, attemptsWith(func(error) error { return nil }), 2)
	equal(t, attemptsWith(func(err error) error { return fmt.Errorf("read: %w", err) }), 2)
	equal(t, attemptsWith(func(error) error { return &ConflictError{} }), 1)
	equal(t, attemptsWith(func(err error) error { return errors.Join(err, &UnknownOutcomeError{ID: 9}) }), 1)
}

func TestATableConflictUnwrapsToAConflict(t *testing.T) {
	f, db := fakeAndDB(t)
	result := inBackground(func() error { return db.Run(ctx, getOne, Retries(0)) })
	f.next(opTransaction).reply(append(appendU64([]byte{failureConflict, 3, 0, 0, 1, 't', 1, 'a', 1}, 8), 9, 0)...)
	err, plain := <-result, ConflictError{"a", 0, 9, 8, ""} // Programs may rely on exactly these fields.
	inTable := err.(*TableConflictError)
	equal(t, []any{inTable.ConflictError, inTable.Table, inTable.Range}, []any{plain, "t", true})
	equal[error](t, errors.Unwrap(err), &plain)
	equal(t, IsRetryable(err), true)
}

func TestAScanAllocatesNothingForAnEntry(t *testing.T) {
	db := openTables(t, realTableServer(t))
	check(t, db.Run(ctx, func(tx *TableTx) error {
		for i := range 110 {
			tx.PutString("t", fmt.Sprint("key ", 100+i), "value")
		}
		return nil
	}))
	scan := must(db.Snapshot(ctx)).Scan("t")
	equal(t, testing.AllocsPerRun(100, func() { scan.Next(ctx) }), 0) // Its first call, which fetches the page, does not count.
	equal(t, scan.Entry(), Entry{Key: "key 200", Value: []byte("value")})
}
