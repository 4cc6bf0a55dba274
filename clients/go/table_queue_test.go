package seriatim

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"
)

func ignoreJob(context.Context, Job) (func(*TableTx) error, error) { return nil, nil }

// afterBegin returns the action and the writes of a request that begins a transaction, and the transaction's label.
func afterBegin(request asked) (rest []byte, label string) {
	d := decoder{rest: request.body}
	_, _, _, _, _ = d.u64(), d.u8(), d.varint(), d.varint(), d.varint()
	label = d.text()
	return d.rest, label
}

// commits answers a plain Commit, and returns its writes.
func (f *fake) commits() []byte {
	f.t.Helper()
	request := f.next(opTransaction)
	equal(f.t, request.body[:9], append(appendU64(nil, 7), actionCommit))
	request.reply(tableReply(1)...)
	return request.body[9:]
}

// leases answers a Lease and its Commit, and returns the action. A job has the key k, the ID 5-0, 3 attempts and the payload p.
func (f *fake) leases(state byte) []byte {
	f.t.Helper()
	request, result := f.next(opTransactionExtended), []byte{state}
	if state != leaseNoJob {
		result = append(result, "\x01k\x035-0\x03\x01p"...)
	}
	request.reply(tableReply(result...)...)
	equal(f.t, f.commits(), []byte{})
	action, _ := afterBegin(request)
	return action
}

// startWorker is DB.Work on the queue q, with a fixed pause.
func startWorker(ctx context.Context, db *DB, pause time.Duration, options ...WorkOption) <-chan error {
	w := &worker{db: db, queue: "q", perform: ignoreJob}
	err := w.prepare(options)
	w.nextPause = func() time.Duration { return pause }
	return inBackground(func() error { return errors.Join(err, w.run(ctx)) })
}

func TestQueuesRefuseBadArgumentsWithoutARequest(t *testing.T) {
	f, db := fakeAndDB(t)
	work := func(option WorkOption) error { return db.Work(ctx, "q", ignoreJob, option) }
	for _, err := range []error{
		db.Enqueue(ctx, "q", nil, nil), db.Enqueue(ctx, "q", nil, Delay(-1)), db.Enqueue(ctx, "q", nil, Long()),
		db.Enqueue(ctx, "\xff", nil, IdempotencyKey("k")), db.Enqueue(ctx, "q", make([]byte, bodyBytesMax)),
		db.Work(ctx, "q", nil), db.Work(ctx, "\xff", ignoreJob), db.Work(ctx, strings.Repeat("q", 249), ignoreJob),
		work(nil), work(TxOption(nil)), work(LeaseFor(0)), work(MaxAttempts(-1)), work(UntilIdle(-1)), work(IdempotencyKey("k")),
		work(NoCopy()), work(FromTables("t")),
		db.Run(ctx, func(*TableTx) error { return db.Enqueue(ctx, "q", nil) }),
		db.Run(ctx, func(*TableTx) error { return db.Work(ctx, "q", ignoreJob) }),
	} {
		is(t, err, ErrInvalidArgument)
	}
	for _, option := range []EnqueueOption{nil, Delay(-1), Serializable()} {
		is(t, db.Run(ctx, func(tx *TableTx) error { defer tx.Enqueue("q", nil, option); return putOne(tx) }), ErrInvalidArgument)
	}
	f.quiet(db.client)
}

func TestAnEnqueueIsAWriteOfTheExtendedOperation(t *testing.T) {
	for want, options := range map[string][]EnqueueOption{"\x00": nil, "\x02": {Delay(1001 * time.Microsecond)}} {
		f, db := fakeAndDB(t)
		result := inBackground(func() error { return db.Enqueue(ctx, "q", []byte("p"), append(options, Label("l"))...) })
		request := f.next(opTransactionExtended)
		sent, label := afterBegin(request)
		equal(t, []string{string(sent), label}, []string{"\x00\x06\x01q\x01p" + want, "l"})
		request.reply(tableReply()...)
		f.commits()
		check(t, <-result)
	}
}

func TestAWorkerDeletesAJobTogetherWithItsSave(t *testing.T) {
	f, db := fakeAndDB(t)
	var got Job
	perform := func(_ context.Context, job Job) (func(*TableTx) error, error) { got = job; return putOne, nil }
	result := inBackground(func() error { return db.Work(ctx, "q", perform, UntilIdle(0), Label("l")) })
	equal(t, string(f.leases(leaseGranted)), "\x0a\x01q\xe0\xd4\x03\x14")
	request := f.next(opTransaction)
	sent, label := afterBegin(request)
	equal(t, []string{string(sent), label}, []string{"\x01\x01q\x01\x01k", "l"})
	request.reply(tableReply(1, 0)...) // An empty payload is not an absent job.
	equal(t, string(f.commits()), "\x01\x01q\x01k"+"\x00\x01t\x01a\x011")
	f.leases(leaseNoJob)
	check(t, <-result)
	equal(t, got, Job{ID: "5-0", Payload: []byte("p"), Attempt: 3})
}

func TestAWorkerLogsALostJobAndGoesOn(t *testing.T) {
	f, db := fakeAndDB(t)
	option, log := logged()
	check(t, option(&db.client.settings))
	failures := []error{errors.New("no mail server"), nil}
	perform := func(context.Context, Job) (_ func(*TableTx) error, err error) {
		err, failures = failures[0], failures[1:]
		return putOne, err
	}
	result := inBackground(func() error { return db.Work(ctx, "q", perform, UntilIdle(0), LeaseFor(1), MaxAttempts(0)) })
	equal(t, string(f.leases(leaseGivenUp)), "\x0a\x01q\x01\x00")
	f.leases(leaseGranted)
	f.leases(leaseGranted)
	f.next(opTransaction).reply(tableReply(0)...)
	f.aborted()
	f.leases(leaseNoJob)
	check(t, <-result)
	mentions(t, errors.New(log.String()), "q.failed", "no mail server", "taken it over", "job=5-0")
}

func TestAWorkerLogsTheFirstOfConsecutiveFailures(t *testing.T) {
	f, db := fakeAndDB(t)
	option, log := logged()
	check(t, option(&db.client.settings))
	result := startWorker(ctx, db, 0, UntilIdle(0))
	for round := 0; round < 2; round++ {
		f.next(opTransactionExtended).reply(failureStore, 0, 0, 0)
		f.next(opTransactionExtended).reply(tableReply([]byte("\x01\x01k\x01i\x01\x00")...)...)
		f.next(opTransaction).reply(failureUnknown, 0, 0, 0) // A lease in doubt must not be performed.
		f.leases(leaseGivenUp)
	}
	f.leases(leaseNoJob)
	check(t, <-result)
	equal(t, strings.Count(log.String(), "cannot lease"), 2)
}

func TestAWorkerEndsWithAFailureThatCannotPass(t *testing.T) {
	for want, answer := range map[error]func(asked){
		ErrInvalidArgument: func(a asked) { a.reply(failureInvalid, 0, 0, 0) },
		ErrForbidden:       func(a asked) { a.reply(failureForbidden, 0, 0, 0) },
		ErrUnsupported:     func(a asked) { a.refuse(codeUnknownOp) },
		ErrUnauthorized:    func(a asked) { a.refuse(codeUnauthorized) },
		ErrProtocol:        func(a asked) { a.reply(tableReply(3)...) },
	} {
		f, db := fakeAndDB(t)
		result := startWorker(ctx, db, 0)
		answer(f.next(opTransactionExtended))
		is(t, <-result, want)
	}
}

func TestACloseOrTheContextEndsThePauseOfAWorker(t *testing.T) {
	f, db := fakeAndDB(t)
	leaving, leave := context.WithCancel(ctx)
	defer leave()
	left := startWorker(leaving, db, time.Hour)
	f.leases(leaseNoJob)
	closed := startWorker(ctx, db, time.Hour)
	f.leases(leaseNoJob)
	f.quiet(db.client)
	leave()
	is(t, <-left, context.Canceled)
	db.Close()
	is(t, <-closed, ErrClosed)
}

func TestACloseEndsTheContextOfPerform(t *testing.T) {
	f, db := fakeAndDB(t)
	option, _ := logged()
	check(t, option(&db.client.settings))
	result := inBackground(func() error {
		return db.Work(ctx, "q", func(ctx context.Context, _ Job) (func(*TableTx) error, error) {
			db.Close()
			<-ctx.Done()
			return nil, ctx.Err()
		})
	})
	f.leases(leaseGranted)
	is(t, <-result, ErrClosed)
}
