package seriatim

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"runtime"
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

// hands answers a Take with a job that has the receipt r, the ID 5-0, 3 attempts and the payload p.
func (a asked) hands() { a.reply([]byte("\x00\x01\x01r\x035-0\x03\x01p")...) }

// nextOfWorker returns the next request, which must be this action of a worker.
func (f *fake) nextOfWorker(action byte) asked {
	f.t.Helper()
	request := f.next(opWorker)
	equal(f.t, request.body[:3], []byte{action, 1, 'q'})
	return request
}

type performer = func(context.Context, Job) (func(*TableTx) error, error)

// startWorker is DB.Work on the queue q, without pauses.
func startWorker(ctx context.Context, db *DB, perform performer, options ...WorkOption) <-chan error {
	w := &worker{db: db, queue: "q", perform: perform}
	err := w.prepare(options)
	w.nextPause = func() time.Duration { return 0 }
	return inBackground(func() error { return errors.Join(err, w.run(ctx)) })
}

func silent() Option { return WithLogger(slog.New(slog.NewTextHandler(io.Discard, nil))) }

// dbWithJob returns a real database whose queue q has one job.
func dbWithJob(t *testing.T) (db, other *DB) {
	address := realTableServer(t)
	db = openTables(t, address, silent())
	check(t, db.Enqueue(ctx, "q", []byte("p")))
	return db, openTables(t, address)
}

// attemptsAtDueJobs empties the queue q.
func attemptsAtDueJobs(t *testing.T, db *DB) (attempts []int) {
	check(t, db.Work(ctx, "q", func(_ context.Context, job Job) (func(*TableTx) error, error) {
		attempts = append(attempts, job.Attempt)
		return nil, nil
	}, UntilIdle(0)))
	return attempts
}

func TestQueuesRefuseBadArgumentsWithoutARequest(t *testing.T) {
	f, db := fakeAndDB(t)
	work := func(option WorkOption) error { return db.Work(ctx, "q", ignoreJob, option) }
	for _, err := range []error{
		db.Enqueue(ctx, "q", nil, nil), db.Enqueue(ctx, "q", nil, Delay(-1)), db.Enqueue(ctx, "q", nil, Long()),
		db.Enqueue(ctx, "\xff", nil, IdempotencyKey("k")), db.Enqueue(ctx, "q", make([]byte, bodyBytesMax)),
		db.Work(ctx, "q", nil), db.Work(ctx, "\xff", ignoreJob), db.Work(ctx, strings.Repeat("q", 249), ignoreJob),
		work(nil), work(TxOption(nil)), work(LeaseFor(0)), work(MaxAttempts(-1)), work(UntilIdle(-1)), work(IdempotencyKey("k")),
		work(Concurrency(0)), work(TimeLimit(0)), work(RetryPause(0)), errOf(db.FailedJobs(ctx, "q", -1)), errOf(db.CancelJob(ctx, "q", "\xff")),
		db.Run(ctx, func(*TableTx) error { return errOf(db.RetryJob(ctx, "q", "5-0")) }),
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

func TestAJobsErrorIsLoggedWithoutControlCharacters(t *testing.T) {
	option, log := logged()
	db := openTables(t, realTableServer(t), option)
	check(t, db.Enqueue(ctx, "q", []byte("\x1b[2J\nforged")))
	fail := func(_ context.Context, job Job) (func(*TableTx) error, error) {
		return nil, errors.New(string(job.Payload))
	}
	check(t, db.Work(ctx, "q", fail, MaxAttempts(1), UntilIdle(0)))
	mentions(t, errors.New(log.String()), `\x1b[2J\nforged`)
}

func TestAnEnqueueSendsTheIDThatItReturns(t *testing.T) {
	for want, options := range map[string][]EnqueueOption{"\x00": nil, "\x02": {Delay(1001 * time.Microsecond)}} {
		f, db := fakeAndDB(t)
		var id string
		result := inBackground(func() (err error) {
			id, err = db.EnqueueJob(ctx, "q", []byte("p"), append(options, Label("l"))...)
			return err
		})
		request := f.next(opJobTransaction)
		request.reply(tableReply()...)
		f.commits()
		check(t, <-result)
		sent, label := afterBegin(request)
		equal(t, []string{string(sent), label}, []string{"\x00\x07\x01q" + string(appendText(nil, id)) + "\x01p" + want, "l"})
	}
}

func TestTheIDsOfJobsGrow(t *testing.T) {
	for i, last := 0, ""; i < 1000; i++ {
		first, _, _ := strings.Cut(newJobID(), "-")
		equal(t, first > last, true)
		last = first
	}
}

func TestFailedJobsAreReadInPages(t *testing.T) {
	f, db := fakeAndDB(t)
	var jobs []FailedJob
	result := inBackground(func() (err error) { jobs, err = db.FailedJobs(ctx, "q", 2); return err })
	for _, want := range []string{"\x0e\x01q\x00\x02", "\x0e\x01q\x01c\x01"} {
		request := f.next(opJobTransaction)
		sent, _ := afterBegin(request)
		equal(t, string(sent), want)
		request.reply(tableReply([]byte("\x01c\x035-0\x03\x09\x01e\x01p")...)...)
	}
	check(t, <-result)
	job := FailedJob{ID: "5-0", Payload: []byte("p"), Attempts: 3, Error: "e", FailedAt: time.UnixMilli(9)}
	equal(t, jobs, []FailedJob{job, job})
	f.quiet(db.client)
}

func TestAWorkerKeepsItsResultThroughAnOutage(t *testing.T) {
	f, db := fakeAndDB(t)
	check(t, silent()(&db.client.settings))
	var got []Job
	perform := func(_ context.Context, job Job) (func(*TableTx) error, error) {
		got = append(got, job)
		return putOne, nil
	}
	result := startWorker(ctx, db, perform, UntilIdle(0), Label("l"))
	f.nextOfWorker(workerTake).hands()
	f.next(opJobTransaction).reply(failureStore, 0, 0, 0)
	f.next(opJobTransaction).reply(tableReply(1)...)
	f.next(opTransaction).reply(failureUnknown, 0, 0, 0)
	request := f.next(opJobTransaction)
	sent, label := afterBegin(request)
	equal(t, []string{string(sent), label}, []string{"\x0b\x01q\x01r", "l"})
	request.reply(tableReply(1)...)
	equal(t, string(f.commits()), "\x00\x01t\x01a\x011")
	f.nextOfWorker(workerTake).reply(0, 0)
	check(t, <-result)
	equal(t, got, []Job{{ID: "5-0", Payload: []byte("p"), Attempt: 3}})
}

func TestAnOutageOfAnotherServiceFailsASave(t *testing.T) {
	db, _ := dbWithJob(t)
	save := func(*TableTx) error {
		return errorf(ErrUnavailable, "another database\xff%s", strings.Repeat("ä", 5000))
	}
	perform := func(context.Context, Job) (func(*TableTx) error, error) { return save, nil }
	check(t, db.Work(ctx, "q", perform, UntilIdle(0), MaxAttempts(1)))
	mentions(t, errors.New(must(db.FailedJobs(ctx, "q", 0))[0].Error), "*seriatim.failure: ", "another database")
}

func TestAWorkerLogsTheFirstOfConsecutiveFailures(t *testing.T) {
	f, db := fakeAndDB(t)
	option, log := logged()
	check(t, option(&db.client.settings))
	result := startWorker(ctx, db, ignoreJob, UntilIdle(0))
	for range 2 {
		f.nextOfWorker(workerTake).reply(failureStore, 0, 0, 0)
		f.nextOfWorker(workerTake).reply(failureUnavailable, 0, 0, 0)
		f.nextOfWorker(workerTake).hands()
		f.nextOfWorker(workerComplete).reply(0, 1)
	}
	f.nextOfWorker(workerTake).reply(0, 0)
	check(t, <-result)
	equal(t, strings.Count(log.String(), "cannot take"), 2)
}

func TestAWorkerEndsWithAFailureThatCannotPass(t *testing.T) {
	for want, answer := range map[error]func(asked){
		ErrInvalidArgument: func(a asked) { a.reply(failureInvalid, 0, 0, 0) },
		ErrForbidden:       func(a asked) { a.reply(failureForbidden, 0, 0, 0) },
		ErrUnsupported:     func(a asked) { a.reply(failureUnsupported, 0, 0, 0) },
		ErrUnauthorized:    func(a asked) { a.refuse(codeUnauthorized) },
		ErrProtocol:        func(a asked) { a.reply(0, 3) },
	} {
		f, db := fakeAndDB(t)
		result := startWorker(ctx, db, ignoreJob)
		answer(f.nextOfWorker(workerTake))
		is(t, <-result, want)
	}
}

func TestAStoppedWorkerReleasesAJobThatArrivesLate(t *testing.T) {
	f, db := fakeAndDB(t)
	result := startWorker(ctx, db, ignoreJob)
	take := f.nextOfWorker(workerTake)
	db.StopWorkers()
	equal(t, f.nextOfWorker(workerLeave).body[3:], take.body[3:11])
	take.hands()
	f.nextOfWorker(workerRelease).reply(0, 1)
	check(t, <-result)
}

func TestACancelledWorkerLeavesASilentServer(t *testing.T) {
	f, db := fakeAndDB(t)
	leaving, leave := context.WithCancel(ctx)
	result := startWorker(leaving, db, ignoreJob)
	take := f.nextOfWorker(workerTake)
	leave()
	f.nextOfWorker(workerLeave)
	is(t, <-result, context.Canceled)
	take.hands()
	equal(t, string(f.nextOfWorker(workerRelease).body[3:]), "\x01r")
}

func TestAnInterruptedPerformIsSavedOrReleased(t *testing.T) {
	for _, want := range []error{context.Canceled, ErrClosed} {
		for _, succeeds := range []bool{true, false} {
			db, other := dbWithJob(t)
			leaving, leave := context.WithCancel(ctx)
			defer leave()
			is(t, db.Work(leaving, "q", func(ctx context.Context, _ Job) (func(*TableTx) error, error) {
				map[error]func(){context.Canceled: leave, ErrClosed: func() { db.Close() }}[want]()
				if <-ctx.Done(); !succeeds {
					return nil, ctx.Err()
				}
				return func(tx *TableTx) error { return errors.Join(errOf(tx.Get(ctx, "t", "a")), putOne(tx)) }, nil
			}), want)
			equal(t, must(other.Get(ctx, "t", "a")) != nil, succeeds)
			equal(t, attemptsAtDueJobs(t, other), map[bool][]int{false: {1}}[succeeds])
		}
	}
}

func TestTheContextOfPerformEndsWithItsJob(t *testing.T) {
	db, other := dbWithJob(t)
	check(t, db.Enqueue(ctx, "q", []byte("hangs")))
	causes := make(chan error, 2)
	check(t, db.Work(ctx, "q", func(ctx context.Context, job Job) (func(*TableTx) error, error) {
		if string(job.Payload) == "p" {
			must(other.CancelJob(context.WithoutCancel(ctx), "q", job.ID))
		}
		<-ctx.Done()
		causes <- context.Cause(ctx)
		return nil, ctx.Err()
	}, UntilIdle(0), LeaseFor(100*time.Millisecond), TimeLimit(time.Second), MaxAttempts(1)))
	is(t, <-causes, errJobIsGone)
	is(t, <-causes, context.DeadlineExceeded)
}

func TestAPanicOfAJobIsReportedAndReachesTheCaller(t *testing.T) {
	for want, end := range map[any]func(){"boom": func() { panic("boom") }, nil: runtime.Goexit} {
		db, _ := dbWithJob(t)
		recovered := make(chan any, 2)
		go func() {
			defer func() { recovered <- recover() }()
			perform := func(context.Context, Job) (func(*TableTx) error, error) { end(); return nil, nil }
			recovered <- errors.Join(errors.New("Work has returned"), db.Work(ctx, "q", perform, Concurrency(2), MaxAttempts(1)))
		}()
		equal(t, <-recovered, want)
		mentions(t, errors.New(must(db.FailedJobs(ctx, "q", 0))[0].Error), "panic: ", "table_queue_test.go")
	}
}
