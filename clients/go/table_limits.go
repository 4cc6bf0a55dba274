package seriatim

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"time"
)

const (
	tableLifetimeDefault = 30 * time.Second
	slowAttemptsMax      = 2
)

// A RunLimit is the reason why a [DB.Run] has stopped trying.
type RunLimit uint8

const (
	LimitNone               RunLimit = iota // the error is not that of a limit
	LimitAttempts                           // it has used all its [Retries]
	LimitDeadline                           // the deadline of its context has passed
	LimitClientTimeout                      // without a deadline: the server was unavailable for the time of [WithTimeout]
	LimitTransactionTimeout                 // without a deadline: the function has outlasted its [Lifetime] in two attempts
)

func (l RunLimit) String() string {
	return nameOf(l, "none", "attempts", "deadline", "client-timeout", "transaction-timeout")
}

// LimitOf returns the limit at which a [DB.Run] has given up with this error, which may be wrapped. If the function has wrapped the
// last failure in an error type of its own, Run returns that error unchanged, and the limit is [LimitNone].
func LimitOf(err error) RunLimit {
	if limited, ok := errors.AsType[*limitError](err); ok {
		return limited.limit
	} else if conflict, ok := errors.AsType[*TableConflictError](err); ok {
		return conflict.reached.limit
	}
	return LimitNone
}

// attempts decides whether a run, or one transaction of a consumer, has another attempt.
type attempts struct {
	client   *Client
	retries  int
	lifetime time.Duration
	pauses   backoff

	made             int
	uncounted        int       // those of a consumer's attempts whose failures do not count against the retries
	start            instant   // of the latest attempt
	last             error     // of the latest attempt that was followed by another
	slow             int       // how many attempts had a function that outlasted the lifetime
	unavailableSince time.Time // the first of the latest failures, if all of them are ErrUnavailable
}

func newAttempts(client *Client, o *txOptions) attempts {
	return attempts{client: client, retries: o.retries, lifetime: lifetimeOrDefault(o.lifetime), pauses: backoff(-1)} // pauses from 1 ms
}

func (a *attempts) begin() { a.made, a.start = a.made+1, a.client.clock.now() }

// forgive stops counting the failures so far against any limit.
func (a *attempts) forgive() { a.uncounted, a.slow = a.made, 0 }

func (a *attempts) pause(ctx context.Context, advised advice) {
	if !advised.atOnce {
		a.client.wait(ctx, a.client.life.Done(), time.Now().Add(max(a.pauses.next(), advised.pause)))
	}
}

// afterRunFailure takes the failure of a run's own transaction. If no attempt follows, the error that it returns is that of the run.
func (a *attempts) afterRunFailure(tx *TableTx, err error) (retries bool, _ error) {
	isLate := tx.run.hasDeadline && a.client.clock.until(tx.run.deadline) <= 0
	hasTimedOut := errors.Is(err, ErrUnavailable) && errors.Is(err, context.DeadlineExceeded)
	switch {
	case isLate && hasTimedOut:
		return false, a.giveUp(LimitDeadline, err)
	case isLate && tx.advice.retry:
		return false, a.giveUp(LimitDeadline, a.client.stopped(tx.run.ctx, err))
	case hasTimedOut && tx.hadClientTimeout:
		return false, a.giveUp(LimitClientTimeout, err)
	case !tx.advice.retry:
		return false, err
	case !tx.run.hasDeadline && a.staysUnavailable(err):
		return false, a.giveUp(LimitClientTimeout, err)
	}
	return a.afterPassingFailure(tx, err)
}

// afterPassingFailure applies the limits that runs and consumers share.
func (a *attempts) afterPassingFailure(tx *TableTx, err error) (retries bool, _ error) {
	if !tx.run.hasDeadline && tx.run.functionEnd.since(a.start) >= a.lifetime {
		a.slow++
	}
	if a.slow >= slowAttemptsMax {
		return false, a.giveUp(LimitTransactionTimeout, err)
	} else if a.made-a.uncounted > a.retries {
		return false, a.giveUp(LimitAttempts, err)
	}
	a.last = err
	return true, err
}

func (a *attempts) staysUnavailable(err error) bool {
	if !errors.Is(err, ErrUnavailable) {
		a.unavailableSince = time.Time{}
		return false
	} else if a.unavailableSince.IsZero() {
		a.unavailableSince = time.Now()
	}
	return time.Since(a.unavailableSince) >= a.client.settings.timeout
}

// interrupted returns the error of a run whose context has ended before an attempt.
func (a *attempts) interrupted(ctx context.Context) error {
	err := a.client.stopped(ctx, a.last)
	if ctx.Err() != context.DeadlineExceeded {
		return err
	}
	a.last = nil // The error names that failure already.
	return a.giveUp(LimitDeadline, err)
}

// giveUp adds the limit to the error of the last attempt. The error keeps every type that a program can name in a type assertion.
func (a *attempts) giveUp(limit RunLimit, err error) error {
	var reason string
	switch limit {
	case LimitAttempts:
		reason = "the limit of attempts: raise Retries"
	case LimitDeadline:
		reason = "the deadline: give the context a later one"
	case LimitClientTimeout:
		reason = fmt.Sprintf("the client's timeout of %v: raise WithTimeout, or give the context a deadline", a.client.settings.timeout)
	case LimitTransactionTimeout:
		reason = fmt.Sprintf("the transaction's timeout of %v, which the function has outlasted twice: ", a.lifetime) +
			"raise Lifetime, or do less in one transaction"
	}
	count := fmt.Sprint(a.made, " attempts")
	if a.made == 1 {
		count = "1 attempt"
	}
	reached := reachedLimit{limit: limit, note: fmt.Sprintf("; gave up after %s at %s", count, reason)}
	if limit == LimitDeadline && a.last != nil {
		reached.note += " (an earlier attempt: " + describe(a.last) + ")"
	}
	if conflict, ok := err.(*TableConflictError); ok {
		limited := *conflict // The function has seen the original, and another goroutine may still read it.
		limited.reached = reached
		return &limited
	} else if hasPrivateType(err) {
		return &limitError{reachedLimit: reached, cause: err}
	}
	return err
}

// hasPrivateType reports whether an error is a plain one of this package, or comes from fmt.Errorf or errors.Join.
func hasPrivateType(err error) bool {
	if _, ok := err.(*failure); ok {
		return true
	}
	of := reflect.TypeOf(err)
	return of.Kind() == reflect.Pointer && (of.Elem().PkgPath() == "fmt" || of.Elem().PkgPath() == "errors")
}

type reachedLimit struct {
	limit RunLimit
	note  string // for the end of the error's message
}

// A limitError is the last failure of a run that has given up.
type limitError struct {
	reachedLimit
	cause error
}

func (e *limitError) Error() string { return e.cause.Error() + e.note }
func (e *limitError) Unwrap() error { return e.cause }
