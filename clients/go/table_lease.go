package seriatim

// One attempt at a job: steps 2 to 4 of "What a worker does" in formats/wire/JOBS.md.
//
// A short job costs only timers. The timer of the time limit also decides who ends the attempt: the lane if it stops that timer in
// time, and otherwise the timer's goroutine, which then takes the lane's place.

import (
	"context"
	"errors"
	"fmt"
	"runtime/debug"
	"strings"
	"sync"
	"time"
)

const (
	renewalIntervalMin = 10 * time.Millisecond
	renewalRetry       = 250 * time.Millisecond
	jobErrorBytesMax   = 4 << 10
)

var (
	errJobIsGone   = errors.New("seriatim: the job is cancelled, or another worker has finished it")
	errIsAbandoned = errors.New("seriatim: the worker has abandoned the job")
)

// A noAnswer is the failure of a request that no server or no store has answered.
type noAnswer struct{ error }

// A timeLimitError is the cause with which the context of an overdue perform ends.
type timeLimitError struct {
	function string
	limit    time.Duration
}

func (e timeLimitError) Error() string {
	return fmt.Sprintf("%s has exceeded the time limit of %v", e.function, e.limit)
}

func (timeLimitError) Unwrap() error { return context.DeadlineExceeded }

type lease struct {
	worker  *worker
	receipt string
	job     Job
	cancel  context.CancelCauseFunc // of the context of perform

	// Only the lane uses these two.
	isAbandoned   bool
	mayBeFinished bool // a transaction that removes the job may have committed without a reply

	mu           sync.Mutex
	renewal      *time.Timer // nil once the lease is no longer renewed
	isPerforming bool
}

// process returns false if the lane must end at once, because another goroutine has taken its place.
func (l *lease) process(ctx context.Context) bool {
	w := l.worker
	if w.isStopping() {
		l.release()
		return true
	}
	l.startRenewals()
	hasReturned := false
	defer func() {
		if !hasReturned {
			l.endAfterPanic(recover())
		}
		l.stopRenewals()
	}()
	l.performAndReport(ctx)
	hasReturned = true
	return !l.isAbandoned
}

func (l *lease) performAndReport(ctx context.Context) {
	w := l.worker
	var save func(*TableTx) error
	err := l.limited("perform", w.timeLimit, func() (err error) { save, err = w.perform(ctx, l.job); return err })
	l.mu.Lock()
	l.isPerforming = false
	l.mu.Unlock()
	switch {
	case l.isAbandoned || err != nil && context.Cause(ctx) == errJobIsGone:
		return
	case err != nil && w.isInterrupted():
		l.release()
		return
	case err == nil:
		err = l.persist(func(db *DB) error { return l.finish(db, save) })
	}
	if _, isUnanswered := err.(noAnswer); isUnanswered {
		l.warnIfUnreported(err)
	} else if err != nil && !l.isAbandoned {
		l.warn("a job has failed", "error", err)
		l.fail(fmt.Sprintf("%T: %+v", err, err))
	}
}

// limited calls one of the program's functions.
func (l *lease) limited(name string, limit time.Duration, function func() error) error {
	timer := time.AfterFunc(limit, func() { l.abandon(timeLimitError{name, limit}) })
	defer func() { l.isAbandoned = !timer.Stop() }()
	return function()
}

func (l *lease) abandon(why timeLimitError) {
	l.stopRenewals()
	l.cancel(why)
	l.warn("a job has failed, and the worker no longer waits for it", "error", why)
	l.fail("timeout: " + why.Error())
	l.worker.noteEnd()
	l.worker.runLane()
}

// endAfterPanic logs the stack, which the panic of the caller's goroutine lacks.
func (l *lease) endAfterPanic(cause any) {
	stack := debug.Stack()
	l.warn("a job has panicked, or has ended its goroutine", "panic", cause, "stack", string(stack))
	l.worker.notePanic(cause)
	if !l.isAbandoned {
		l.fail(fmt.Sprintf("panic: %v\n%s", cause, stack))
		l.worker.noteEnd()
		l.worker.endLane()
	}
}

func (l *lease) renewalInterval() time.Duration { return max(l.worker.lease/3, renewalIntervalMin) }

func (l *lease) startRenewals() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.renewal, l.isPerforming = time.AfterFunc(l.renewalInterval(), l.renew), true
}

func (l *lease) stopRenewals() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.renewal != nil {
		l.renewal.Stop()
		l.renewal = nil
	}
}

func (l *lease) renew() {
	sentAt, exists := time.Now(), byte(0)
	db, err := l.worker.openDB()
	if err == nil {
		exists, err = l.report(db, workerRenew, appendVarint(nil, milliseconds(l.worker.lease)))
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	switch {
	case l.renewal == nil:
	case err != nil:
		l.renewal.Reset(min(l.renewalInterval(), renewalRetry))
	case exists != 0:
		l.renewal.Reset(l.renewalInterval() - time.Since(sentAt))
	case l.isPerforming:
		l.cancel(errJobIsGone)
	}
}

// report sends a request about the receipt, and returns the first byte of its result.
func (l *lease) report(db *DB, action byte, fields []byte) (byte, error) {
	d, err := l.worker.ask(l.worker.life, db, action, append(appendText(nil, l.receipt), fields...))
	if isOutage(err) {
		return 0, noAnswer{err}
	} else if err != nil {
		return 0, err
	}
	result := d.u8()
	return result, d.err
}

// finish removes the job and calls save in one transaction, unless the job no longer exists.
func (l *lease) finish(db *DB, save func(*TableTx) error) error {
	w := l.worker
	if save == nil {
		_, err := l.report(db, workerComplete, nil)
		return err
	}
	// A save that hangs must not keep its job for ever. By this time, its transaction has long ended.
	limit := max(w.timeLimit, 2*lifetimeOrDefault(w.options.lifetime))
	var isFaultOfSave, exists bool
	_, err := db.run(w.life, siteOf(save), func(tx *TableTx) (err error) {
		isFaultOfSave, tx.run.interrupted = false, w.performing
		if exists, err = tx.changeJob(w.life, actionFinish, w.queue, l.receipt); !exists {
			return err
		}
		err = l.limited("save", limit, func() error { return save(tx) })
		if l.isAbandoned {
			return errIsAbandoned
		}
		own := tx.err()
		hasOwnDeadline := errors.Is(own, context.DeadlineExceeded) && !tx.hadClientTimeout && !w.isInterrupted()
		isFaultOfSave = err != nil && !errors.Is(err, own) || hasOwnDeadline
		return err
	}, &w.options)
	wasInterrupted := errors.Is(err, context.Canceled) && w.isInterrupted() // The next transaction ignores that.
	if !isFaultOfSave && (isOutage(err) || wasInterrupted) {
		l.mayBeFinished = true
		return noAnswer{err}
	} else if err == nil && !exists && !l.mayBeFinished {
		l.warn("a job was cancelled, or another worker has finished it, so its result is dropped")
	}
	return err
}

func isOutage(err error) bool {
	if err == nil {
		return false
	}
	var refusal *ServerError
	return errors.Is(err, ErrUnavailable) || errors.Is(err, ErrStore) || errors.Is(err, ErrUnknownOutcome) || errors.Is(err, ErrClosed) ||
		errors.As(err, &refusal) && refusal.retryable()
}

// persist repeats a request through an outage. A worker that is stopping does so only for the client's timeout.
func (l *lease) persist(request func(*DB) error) error {
	w := l.worker
	var until time.Time
	for hasWarned := false; ; {
		if until.IsZero() && w.isStopping() {
			until = time.Now().Add(w.db.client.settings.timeout)
		}
		db, err := w.openDB()
		if err != nil {
			err = noAnswer{err}
		} else {
			err = request(db)
		}
		if _, isUnanswered := err.(noAnswer); !isUnanswered || !until.IsZero() && time.Until(until) <= 0 {
			return err
		} else if until.IsZero() && w.isInterrupted() || db == w.db && db.client.life.Err() != nil {
			continue // The interrupt or the close itself may have failed the request.
		} else if !hasWarned {
			l.warn("a worker cannot end a job, and keeps trying", "error", err)
			hasWarned = true
		}
		w.db.client.wait(w.life, nil, time.Now().Add(w.nextPause()))
	}
}

func (l *lease) release() { l.endAttempt(workerRelease, nil) }

func (l *lease) fail(text string) {
	text = strings.ToValidUTF8(text, "\ufffd")
	text = strings.ToValidUTF8(text[:min(len(text), jobErrorBytesMax)], "")
	if l.endAttempt(workerFail, appendText(append([]byte{}, l.worker.policy...), text)) == jobIsGivenUp {
		l.warn("a job has had all its attempts, and is given up: see FailedJobs")
	}
}

func (l *lease) endAttempt(action byte, fields []byte) (result byte) {
	l.warnIfUnreported(l.persist(func(db *DB) (err error) { result, err = l.report(db, action, fields); return err }))
	return result
}

func (l *lease) warnIfUnreported(err error) {
	if err != nil {
		l.warn("a worker cannot report on a job, which is due again after its lease", "error", err)
	}
}

func (l *lease) warn(message string, details ...any) {
	l.worker.warn(message, append([]any{"job", l.job.ID, "attempt", l.job.Attempt}, details...)...)
}
