package seriatim

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"log"
	"net/http/httptest"
	"os"
	"strings"
	"testing"
	"time"
)

func TestTheCauseOfACancellationSurvives(t *testing.T) {
	f, client := fakeAndClient(t)
	cause := &os.PathError{Op: "read", Path: "orders", Err: io.EOF}
	for op, call := range map[opcode]func(context.Context) error{
		opStatus: func(ctx context.Context) error { return errOf(client.Status(ctx, 1)) },
		opSettle: func(ctx context.Context) error { return errOf(client.Settle(ctx, 1)) },
		opCommit: f.begin(client).Commit,
	} {
		stoppable, stop := context.WithCancelCause(ctx)
		result := inBackground(func() error { return call(stoppable) })
		f.next(op)
		stop(cause)
		err, found := <-result, new(os.PathError)
		is(t, err, context.Canceled, cause, io.EOF)
		equal(t, errors.As(err, &found) && found == cause && strings.Contains(err.Error(), cause.Error()), true)
	}
}

func TestTheCauseOfADeadlineSurvives(t *testing.T) {
	_, client := fakeAndClient(t)
	cause := errors.New("the request's budget is spent")
	for range 50 { // The call's own timer races with the context's.
		brief, cancel := context.WithTimeoutCause(ctx, time.Millisecond, cause)
		is(t, errOf(client.Status(brief, 1)), ErrUnavailable, context.DeadlineExceeded, cause)
		cancel()
	}
}

// An errgroup cancels its context with the error of another transaction.
func TestACauseDoesNotChangeTheOutcome(t *testing.T) {
	f, client := fakeAndClient(t)
	for _, cause := range []error{&UnknownOutcomeError{ID: 7}, &ConflictError{}, errCommitted} {
		ended, cancel := context.WithCancelCause(ctx)
		cancel(fmt.Errorf("another: %w", cause))
		err := f.begin(client).Commit(ended)
		is(t, err, context.Canceled, cause)
		equal(t, OutcomeOf(err), NotCommitted)
		equal(t, IsRetryable(err) || errors.Is(err, ErrConflict) || errors.As(err, new(*UnknownOutcomeError)), false)
	}
}

type namedJournal struct{ journal }

func (*namedJournal) StoreName() string { return "orders" }

func TestEnlistEndsWithTheContextOfItsRun(t *testing.T) {
	f, client := fakeAndClient(t)
	stoppable, stop := context.WithCancel(ctx)
	result := inBackground(func() error {
		return client.Run(stoppable, func(tx *Tx) error { return tx.Enlist(new(namedJournal)) })
	})
	f.next(opBegin).reply(f.begun(1, 0)...)
	f.next(opRegisterStore)
	stop()
	is(t, <-result, context.Canceled)
}

func TestABlockedTLSCallbackHoldsUpNoCall(t *testing.T) {
	server := httptest.NewUnstartedServer(nil)
	server.Config.ErrorLog = log.New(io.Discard, "", 0)
	server.StartTLS()
	defer server.Close()
	stoppable, stop := context.WithCancel(ctx)
	release := make(chan struct{})
	defer close(release)
	config := &tls.Config{InsecureSkipVerify: true, VerifyConnection: func(tls.ConnectionState) error {
		stop()
		<-release
		return nil
	}}
	result := inBackground(func() error { return errOf(Connect(stoppable, server.Listener.Addr().String(), WithTLS(config))) })
	eventually(t, "Connect to return", func() bool { return len(result) > 0 })
	is(t, <-result, context.Canceled)
}

func TestAnAbortSurvivesItsContextAndItsConnection(t *testing.T) {
	f, client := fakeAndClient(t)
	tx := f.begin(client)
	check(t, tx.OnRollback(func(ctx context.Context) error { return ctx.Err() }))
	check(t, tx.Rollback(cancelled))
	f.next(opAbort).socket.Close()
	equal(t, f.next(opAbort).body, appendU64(nil, tx.ID()))
}

func TestADeniedEndByIDIsSentAgain(t *testing.T) {
	f, client := fakeAndClient(t)
	result := inBackground(func() error { return errOf(client.Invalidate(ctx, 7)) })
	f.next(opInvalidate).refuse(codeDiskFull)
	equal(t, IsRetryable(<-result), true)
	f.next(opInvalidate).refuse(codeDiskFull)
	equal(t, f.next(opInvalidate).body, appendU64(nil, 7))
}

func TestNoCleanupIsDropped(t *testing.T) {
	f, client := fakeAndClient(t)
	f.down.Store(true)
	client.conn.Load().fail(io.EOF)
	const count = 100_000
	for pointer := range uint64(count) {
		client.cleanUp(cleanup{ending{opAbort, pointer}, lifetime{asked: time.Now(), length: time.Hour}})
	}
	client.mu.Lock()
	defer client.mu.Unlock()
	equal(t, len(client.postponed), count)
}

// An expiring context reports its cancellation as a deadline, so that a test can choose the moment.
type expiring struct{ context.Context }

func (e expiring) Err() error { return context.Cause(e.Context) }

func TestADeadlineInAQueueIsNotTheServersFault(t *testing.T) {
	f, client := fakeAndClient(t)
	brief, expire := context.WithCancelCause(ctx)
	result := inBackground(func() error { return client.Run(expiring{brief}, func(*Tx) error { return nil }, QueueID(7)) })
	f.next(opBegin).refuse(codeStillQueued)
	f.next(opBegin)
	expire(context.DeadlineExceeded)
	err := <-result
	is(t, err, context.DeadlineExceeded)
	equal(t, !errors.Is(err, ErrUnavailable) && strings.Contains(err.Error(), "queue of change ID 0000000000000007"), true)
}
