package seriatim

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"runtime"
	"strings"
	"testing"
	"time"
)

// logged returns an option that sends the client's log to the builder.
func logged() (Option, *strings.Builder) {
	log := new(strings.Builder)
	return WithLogger(slog.New(slog.NewTextHandler(log, nil))), log
}

func atDepth(depth int, f func() error) error {
	if depth == 0 {
		return f()
	}
	return atDepth(depth-1, f)
}

func TestAWriteOfTheDBIsRefusedOnlyInsideItsFunction(t *testing.T) {
	address := realTableServer(t)
	var dbs []*DB
	for i := range 2 {
		dbs = append(dbs, openTables(t, address))
		dbs[i].nesting = new(nesting) // as if each had a database of its own
	}
	for _, db := range dbs {
		put := func(ctx context.Context) error { return db.PutString(ctx, "t", "a", "1") }
		var outlived context.Context
		check(t, db.Run(ctx, func(tx *TableTx) error {
			is(t, put(ctx), ErrInvalidArgument)
			is(t, atDepth(1000, func() error { return put(ctx) }), ErrInvalidArgument)
			is(t, errOf(db.DropTable(ctx, "t")), ErrInvalidArgument)
			is(t, <-inBackground(func() error { return put(tx.Context()) }), ErrInvalidArgument)
			check(t, db.PutString(ctx, "t", "a", "1", Independent()))
			is(t, put(ctx), ErrInvalidArgument)
			for _, other := range dbs {
				if other != db { // This goroutine is unrelated, and inside a function of another database.
					check(t, <-inBackground(func() error { return other.Run(ctx, func(*TableTx) error { return put(ctx) }) }))
				}
			}
			outlived = tx.Context()
			return nil
		}))
		check(t, db.Run(ctx, func(*TableTx) error { return <-inBackground(func() error { return put(outlived) }) }))
	}
}

func TestAGoroutineStaysInASetUntilItsOutermostFunctionReturns(t *testing.T) {
	var set goroutineSet
	other, outer, inner := set.add(1), set.add(2), set.add(2)
	set.remove(2, inner)
	set.remove(1, other)
	set.remove(2, set.add(2))
	equal(t, []bool{set.contains(1), set.contains(2)}, []bool{false, true})
	set.remove(2, outer)
	equal(t, []any{set.contains(2), len(set.others)}, []any{false, 0})
}

func TestAContextOfAConsumersEarlierCallIsOutside(t *testing.T) {
	db := openTables(t, realTableServer(t))
	put := func(ctx context.Context) error {
		return <-inBackground(func() error { return db.PutString(ctx, "other", "a", "1") })
	}
	var batches []*TableTx
	var earlier context.Context
	consume := func() error {
		return db.Consume(ctx, "c", func(tx *TableTx, _ Commit) error {
			if earlier != nil {
				check(t, put(earlier))
			}
			batches, earlier = append(batches, tx), tx.Context()
			is(t, put(earlier), ErrInvalidArgument)
			return nil
		}, FromTables("t"), UntilIdle(0))
	}
	check(t, errors.Join(consume(), db.PutString(ctx, "t", "a", "1"), db.PutString(ctx, "t", "b", "1"), consume()))
	equal(t, len(batches) == 2 && batches[0] == batches[1], true)
}

func TestAGoroutineLeavesAFunctionThatNeverReturns(t *testing.T) {
	db := openTables(t, realTableServer(t))
	for _, leave := range []func(){func() { panic("bug") }, runtime.Goexit} {
		result := make(chan error)
		unrelated := func() {
			defer func() {
				recover()
				result <- db.PutString(ctx, "t", "a", "1")
			}()
			db.Run(ctx, func(*TableTx) error { leave(); return nil })
		}
		// While no function at all is running, the client skips its check.
		check(t, db.Run(ctx, func(*TableTx) error { go unrelated(); return <-result }))
	}
}

func TestEveryCallOfADatabaseIsRefusedInsideItsFunction(t *testing.T) {
	address := realTableServer(t)
	db, second, foreign := openTables(t, address), openTables(t, address), openTables(t, realTableServer(t))
	calls := map[string]func(*DB) error{
		"Get":           func(db *DB) error { return errOf(db.Get(ctx, "t", "a")) },
		"Counter":       func(db *DB) error { return errOf(db.Counter(ctx, "n", "a")) },
		"Scan":          func(db *DB) error { return errOf(db.Scan(ctx, "t")) },
		"Page":          func(db *DB) error { return errOf(db.Page(ctx, "t", "")) },
		"Snapshot":      func(db *DB) error { return errOf(db.Snapshot(ctx)) },
		"Run":           func(db *DB) error { return errOf(db.Commit(ctx, getOne)) },
		"Put":           func(db *DB) error { return db.Put(ctx, "t", "a", nil) },
		"WaitForChange": func(db *DB) error { return errOf(db.WaitForChange(ctx, "t", "a", nil, 0)) },
		"Tables":        func(db *DB) error { return errOf(db.Tables(ctx)) },
		"FailedJobs":    func(db *DB) error { return errOf(db.FailedJobs(ctx, "q", 0)) },
		"Follow":        func(db *DB) error { return errOf(db.Follow(ctx, FollowOptions{Holder: "h"})) },
		"RemoveHolder":  func(db *DB) error { return db.RemoveHolder(ctx, "h") },
	}
	snapshot, follower := must(db.Snapshot(ctx)), must(db.Follow(ctx, FollowOptions{}))
	check(t, db.Run(ctx, func(*TableTx) error {
		for method, call := range calls {
			is(t, call(db), ErrInvalidArgument)
			mentions(t, call(second), "db.Independent()."+method)
			check(t, errors.Join(call(db.Independent()), call(foreign)))
		}
		for range 5000 { // A busy program gets no exception.
			is(t, calls["Get"](db), ErrInvalidArgument)
		}
		return errors.Join(errOf(snapshot.Get(ctx, "t", "a")), errOf(follower.Poll(ctx, 0)))
	}))
}

func TestConsumeIsRefusedInsideAFunction(t *testing.T) {
	db := openTables(t, realTableServer(t))
	nest := func(options ...ConsumeOption) error {
		return db.Run(ctx, func(*TableTx) error {
			return db.Consume(ctx, "nested", func(*TableTx, Commit) error { return nil }, options...)
		})
	}
	err := nest(UntilIdle(0))
	is(t, err, ErrInvalidArgument)
	mentions(t, err, "DB.Consume", "before or after")
	check(t, nest(UntilIdle(0), Independent()))
}

func TestAnInnerAlreadyCommittedIsNotTheOuterResult(t *testing.T) {
	db := openTables(t, realTableServer(t))
	audit := func(*TableTx) error {
		return db.PutString(ctx, "t", "audit", "1", IdempotencyKey("audit"), Independent())
	}
	check(t, audit(nil))
	var repeated *AlreadyCommittedError
	var own ownError
	err := db.Run(ctx, func(tx *TableTx) error { return ownError{audit(tx)} }, IdempotencyKey("order"))
	equal(t, []bool{errors.Is(err, ErrAlreadyCommitted), errors.As(err, &repeated), errors.As(err, &own)}, []bool{false, false, true})
	equal(t, []any{OutcomeOf(err), IsRetryable(err)}, []any{NotCommitted, false})
	mentions(t, err, "did not commit")

	check(t, db.Run(ctx, putOne, IdempotencyKey("order")))
	is(t, db.Run(ctx, audit, IdempotencyKey("order")), ErrAlreadyCommitted)
}

type ownError struct{ error }

func (e ownError) Unwrap() error { return e.error }

func TestARunThatGivesUpKeepsTheTypeOfItsError(t *testing.T) {
	f, db := fakeAndDB(t)
	giveUp := func(wrap func(error) error) error {
		result := inBackground(func() error { return db.Run(ctx, func(tx *TableTx) error { return wrap(getOne(tx)) }, Retries(1)) })
		for range 2 {
			f.next(opTransaction).reply(append(appendU64([]byte{failureConflict, 3, 0, 0, 1, 't', 1, 'a', 0}, 8), 9, 0)...)
		}
		return <-result
	}
	plain, wrapped := giveUp(func(err error) error { return err }), giveUp(func(err error) error { return fmt.Errorf("read: %w", err) })
	for _, err := range []error{plain.(*TableConflictError), wrapped} {
		is(t, err, ErrConflict)
		equal(t, []any{LimitOf(fmt.Errorf("later: %w", err)), IsRetryable(err)}, []any{LimitAttempts, true})
		mentions(t, err, "after 2 attempts", "Retries")
	}
	is(t, giveUp(func(err error) error { return ownError{err} }).(ownError), ErrConflict)
}

func TestTheDeadlineOfARunEndsACallWithAnotherContext(t *testing.T) {
	_, db := fakeAndDB(t)
	short, cancel := context.WithTimeout(ctx, 50*time.Millisecond)
	defer cancel()
	start := time.Now()
	err := db.Run(short, getOne)
	is(t, err, ErrUnavailable, context.DeadlineExceeded)
	equal(t, []any{LimitOf(err), time.Since(start) < db.client.settings.timeout}, []any{LimitDeadline, true})
}

func TestADeadlineShortensAnAttemptButNoSnapshot(t *testing.T) {
	f, db := fakeAndDB(t)
	limited, cancel := context.WithTimeout(ctx, time.Hour)
	defer cancel()
	lifetimeOf := func(begin func() error) time.Duration {
		result, request := inBackground(begin), f.next(opTransaction)
		request.reply(failureStore, 0, 0, 0)
		is(t, <-result, ErrStore)
		return (&decoder{rest: request.body[9:]}).duration()
	}
	equal(t, lifetimeOf(func() error { return db.Run(limited, getOne) }), 0)
	equal(t, lifetimeOf(func() error { return db.Run(limited, getOne, Lifetime(2*time.Hour)) }).Round(time.Hour/2), time.Hour)
	equal(t, lifetimeOf(func() error { return errOf(db.Snapshot(limited, Lifetime(2*time.Hour))) }), 2*time.Hour)
}

func TestTheObserverSeesAPanicAndCannotCauseOne(t *testing.T) {
	type key struct{}
	var seen []any
	option, log := logged()
	db := openTables(t, realTableServer(t), option, WithAttemptObserver(func(ctx context.Context, attempt Attempt) {
		seen = append(seen, ctx.Value(key{}), attempt.Committed, attempt.Err)
		panic("in the observer")
	}))
	check(t, db.Run(context.WithValue(ctx, key{}, "span"), putOne))
	mentions(t, errors.New(log.String()), "in the observer")
	func() {
		defer func() { equal(t, recover(), any("bug")) }()
		db.Run(ctx, func(*TableTx) error { panic("bug") })
	}()
	equal(t, seen, []any{"span", true, nil, nil, false, errPanicked})
	check(t, db.PutString(ctx, "t", "b", "the panic has left the function"))
}

// This is what a Run pays for the refusal of nested calls, while another goroutine is inside a function.
func BenchmarkTheNestingCheckOfARun(b *testing.B) {
	n, tx := nestingOf(SequencerID{}), new(TableTx)
	n.running.Add(1)
	defer n.running.Add(-1)
	for _, depth := range []int{0, 15, 100} {
		b.Run(fmt.Sprint("depth=", depth), func(b *testing.B) {
			atDepth(depth, func() error {
				for b.Loop() {
					n.isInside(ctx)
					n.call(tx, func(*TableTx) error { return nil })
				}
				return nil
			})
		})
	}
}
