package seriatim

import (
	"context"
	"errors"
	"reflect"
	"time"
)

// Run runs fn in a transaction, and commits if fn returns nil. When Run returns nil, the commit is durable. If fn returns an error
// or panics, nothing is written, and the error or the panic reaches the caller. The error is wrapped only if [OutcomeOf] would
// otherwise be wrong for this transaction, or to name the limit at which Run has given up.
//
// After a conflict or another passing failure of the transaction, Run calls fn again with a new one, so the side effects of fn may
// happen several times. For that, fn must return nil or an error that wraps the failure. Run never retries after [ErrUnknownOutcome].
// A deadline of the context limits all attempts together. [LimitOf] says which limit has ended a Run.
//
// The transaction is serializable. The options are [SnapshotIsolation], [Lifetime], [Label], [Retries], [IdempotencyKey], [Fingerprint]
// and [Independent].
func (db *DB) Run(ctx context.Context, fn func(tx *TableTx) error, options ...TxOption) error {
	var o txOptions
	err := db.prepareRun(ctx, &o, options)
	if err == nil {
		_, err = db.run(ctx, siteOf(fn), fn, &o)
	}
	return err
}

// RunValue is [DB.Run] for a function with a result. It returns that of the attempt that committed, or else the zero value.
func RunValue[T any](ctx context.Context, db *DB, fn func(tx *TableTx) (T, error), options ...TxOption) (T, error) {
	value, _, err := runValue(ctx, db, fn, options, false)
	return value, err
}

// Done describes a transaction that has succeeded.
type Done struct {
	Position string // of the commit in the feed; empty if nothing was written
	ID       uint64 // of the transaction, as in [Commit]; 0 if it has made no request
	Attempts int
}

// Commit is [DB.Run], and also returns the commit's position in the feed.
func (db *DB) Commit(ctx context.Context, fn func(tx *TableTx) error, options ...TxOption) (Done, error) {
	var o txOptions
	if err := db.prepareRun(ctx, &o, options); err != nil {
		return Done{}, err
	}
	o.wantsPosition = true
	return db.run(ctx, siteOf(fn), fn, &o)
}

// CommitValue is [DB.Commit] for a function with a result, like [RunValue].
func CommitValue[T any](ctx context.Context, db *DB, fn func(tx *TableTx) (T, error), options ...TxOption) (T, Done, error) {
	return runValue(ctx, db, fn, options, true)
}

func runValue[T any](ctx context.Context, db *DB, fn func(*TableTx) (T, error), options []TxOption, wantsPosition bool) (T, Done, error) {
	var value, zero T
	var o txOptions
	if err := db.prepareRun(ctx, &o, options); err != nil {
		return zero, Done{}, err
	}
	o.wantsPosition = wantsPosition
	done, err := db.run(ctx, siteOf(fn), func(tx *TableTx) (err error) { value, err = fn(tx); return err }, &o)
	if err != nil {
		return zero, Done{}, err
	}
	return value, done, nil
}

func (db *DB) prepareRun(ctx context.Context, o *txOptions, options []TxOption) (err error) {
	if *o, err = newTableOptions(options); err != nil {
		return err
	}
	return db.refuseNested(ctx, "Run", o.independent)
}

// siteOf returns the address of a function's code, by which the server remembers hot keys. It is 0 for nil. The closures of one
// function literal share their code. Value.Pointer would move each closure to the heap.
func siteOf(fn any) uintptr { return uintptr(reflect.ValueOf(fn).UnsafePointer()) }

func (db *DB) run(ctx context.Context, site uintptr, fn func(*TableTx) error, o *txOptions) (Done, error) {
	if site == 0 {
		return Done{}, errorf(ErrInvalidArgument, "the function is nil")
	}
	c, begin, tries := db.client, db.newBegin(site, o), newAttempts(db.client, o)
	for {
		if c.life.Err() != nil {
			return Done{}, errClientClosed
		} else if ctx.Err() != nil {
			return Done{}, tries.interrupted(ctx)
		}
		tx := db.newTx(ctx, &begin, o)
		tx.takeDeadline()
		tx.isRetry = tries.made > 0
		tries.begin()
		own, err := db.runAttempt(tx, fn, &tries)
		if err != nil && tx.mayHideRepetition(own, err) {
			checker := db.newTx(ctx, &begin, o)
			checker.takeDeadline()
			if failure := checker.sendOnlyClaim(); failure != nil {
				tx, own, err = checker, true, failure
			}
		}
		retries := false
		if err != nil && own {
			retries, err = tries.afterRunFailure(tx, err)
		}
		db.observe(tx, &tries, err, retries)
		if err == nil {
			return Done{Position: tx.position, ID: tx.id, Attempts: tries.made}, nil
		} else if !retries {
			return Done{}, err
		}
		tries.pause(ctx, tx.advice)
	}
}

func (db *DB) newBegin(site uintptr, o *txOptions) tableBegin {
	if o.isLoneRead {
		return tableBegin{once: true}
	}
	begin := tableBegin{serializable: !o.snapshotIsolation, lifetime: o.lifetime, label: o.label, site: uint64(site)}
	if o.retries > 0 {
		begin.run = db.runs.Add(1)
	}
	return begin
}

func (db *DB) newTx(ctx context.Context, begin *tableBegin, o *txOptions) *TableTx {
	tx := new(TableTx)
	tx.client, tx.workspace, tx.begin, tx.writable = db.client, newWorkspace(), *begin, true
	tx.run.ctx, tx.run.nesting, tx.run.wantsPosition, tx.run.isLoneRead = ctx, db.nesting, o.wantsPosition, o.isLoneRead
	if o.claim.key != "" {
		tx.run.claim = new(o.claim)
	}
	return tx
}

// takeDeadline makes the deadline of the run's context that of all calls of the transaction.
func (tx *TableTx) takeDeadline() {
	if deadline, ok := tx.run.ctx.Deadline(); ok {
		tx.run.deadline, tx.run.hasDeadline = tx.client.clock.instantOf(deadline), true
	}
}

var errPanicked = errors.New("seriatim: the function has panicked, or has ended its goroutine")

// runAttempt is runOnce, and reports an attempt to the observer if its function never returns.
func (db *DB) runAttempt(tx *TableTx, fn func(*TableTx) error, tries *attempts) (own bool, err error) {
	hasReturned := false
	defer func() {
		if !hasReturned {
			db.observe(tx, tries, errPanicked, false)
		}
	}()
	own, err = tx.runOnce(fn)
	hasReturned = true
	return own, err
}

// An Attempt describes one transaction of a run or of a consumer, for [WithAttemptObserver].
type Attempt struct {
	Label     string // the transaction's, or else the client's
	Number    int    // from 1
	ID        uint64 // of the transaction; 0 if the server has not begun one
	Start     time.Time
	Duration  time.Duration
	Err       error // nil if the attempt has succeeded
	Committed bool  // whether the attempt is known to have committed writes
	WillRetry bool  // whether another attempt follows, unless the context ends first
}

// WithAttemptObserver sets a function that a [DB] calls after every attempt of a transaction, in the caller's goroutine and with the
// caller's context. Reads without a function, such as [DB.Get], are not reported.
// A panic of the function is logged, and does not change the outcome.
func WithAttemptObserver(observe func(ctx context.Context, attempt Attempt)) Option {
	return func(s *settings) error {
		s.observeAttempt = observe
		return nil
	}
}

func (db *DB) observe(tx *TableTx, tries *attempts, err error, retries bool) {
	if db.client.settings.observeAttempt != nil && !tx.run.isLoneRead {
		db.callObserver(tx, tries, err, retries)
	}
}

func (db *DB) callObserver(tx *TableTx, tries *attempts, err error, retries bool) {
	s := &db.client.settings
	defer func() {
		if cause := recover(); cause != nil {
			s.log().WarnContext(tx.run.ctx, "seriatim: the observer of attempts has panicked", "panic", cause)
		}
	}()
	duration := db.client.clock.now().since(tries.start)
	attempt := Attempt{
		Label: tx.begin.label, Number: tries.made, ID: tx.id, Start: time.Now().Add(-duration), Duration: duration,
		Err: err, Committed: tx.hasCommittedWrites, WillRetry: retries,
	}
	if attempt.Label == "" {
		attempt.Label = s.label
	}
	s.observeAttempt(tx.run.ctx, attempt)
}
