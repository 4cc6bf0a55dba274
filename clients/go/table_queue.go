package seriatim

// A worker keeps nothing between two jobs. A lease moves a job to a new key, so the key shows whether the worker still has the job.
// Whatever fails after a lease, the job stays in its queue and is due again when the lease ends.

import (
	"context"
	"errors"
	"math"
	"math/rand"
	"time"
)

// The numbers of "Job queues" in formats/wire/TABLES.md, and the defaults that all clients share.
const (
	leaseDefault       = time.Minute
	jobAttemptsDefault = 20
	workerPauseMin     = 50 * time.Millisecond
	workerPauseMax     = 500 * time.Millisecond
	failedJobsSuffix   = ".failed"
)

// An EnqueueOption configures [TableTx.Enqueue] or [DB.Enqueue]. For the latter, the options of [DB.Run] are such options too.
type EnqueueOption interface{ configureEnqueue(*enqueueOptions) }

type enqueueOptions struct {
	delay     time.Duration
	txOptions []TxOption
}

type delayOption time.Duration

func (o delayOption) configureEnqueue(e *enqueueOptions) { e.delay = time.Duration(o) }
func (o TxOption) configureEnqueue(e *enqueueOptions)    { e.txOptions = append(e.txOptions, o) }

// Delay makes a job due this long after the begin of its transaction, instead of at once. The time is rounded up to milliseconds.
func Delay(d time.Duration) EnqueueOption { return delayOption(d) }

func newEnqueueOptions(options []EnqueueOption) (e enqueueOptions, _ error) {
	for _, option := range options {
		if option == nil {
			return e, errorf(ErrInvalidArgument, "an option is nil")
		}
		option.configureEnqueue(&e)
	}
	if e.delay < 0 {
		return e, errorf(ErrInvalidArgument, "the delay of a job is negative")
	}
	return e, nil
}

// Enqueue adds a job to a queue, which is a table. A worker of [DB.Work] gets the job if the transaction commits. The only option
// is [Delay].
func (tx *TableTx) Enqueue(queue string, payload []byte, options ...EnqueueOption) error {
	e, err := newEnqueueOptions(options)
	if err != nil {
		return tx.refuse(err)
	} else if len(e.txOptions) > 0 {
		return tx.refuse(errorf(ErrInvalidArgument, "TableTx.Enqueue takes only the option Delay: pass the transaction's options to Run"))
	}
	return buffer(tx, writeEnqueue, queue, "", payload, e.delay)
}

// Enqueue is [TableTx.Enqueue] in a transaction of its own, like [DB.Put]. The options are [Delay] and those of [DB.Run].
func (db *DB) Enqueue(ctx context.Context, queue string, payload []byte, options ...EnqueueOption) error {
	e, err := newEnqueueOptions(options)
	if err != nil {
		return err
	} else if err := checkKeys(queue); err != nil { // With an idempotency key, a request would precede the write's own check.
		return err
	}
	return db.writeOnce(ctx, "Enqueue", e.txOptions, func(tx *TableTx) error { return tx.Enqueue(queue, payload, Delay(e.delay)) })
}

// A Job is what [DB.Work] passes to its function.
type Job struct {
	ID      string // the same in all attempts, so it can serve as an idempotency key for another service
	Payload []byte
	Attempt int // from 1
	_       struct{}
}

// A WorkOption configures [DB.Work]: [LeaseFor], [MaxAttempts] and [UntilIdle], and for the transaction that finishes a job
// [Serializable], [Lifetime], [Label], [Retries] and [Independent].
type WorkOption interface{ configureWorker(*worker) error }

type workerOption func(*worker) error

func (o workerOption) configureWorker(w *worker) error { return o(w) }

func (o TxOption) configureWorker(w *worker) error {
	w.txOptions = append(w.txOptions, o)
	return nil
}

func (o idleOption) configureWorker(w *worker) error { return o.storeIn(&w.idle) }

// Existing programs fix the result type of UntilIdle as ConsumeOption. Every ConsumeOption therefore has to compile as a WorkOption,
// and the worker refuses the others when it starts.
func (consumerOption) configureWorker(*worker) error { return errOnlyForConsume }
func (FeedOption) configureWorker(*worker) error     { return errOnlyForConsume }

var errOnlyForConsume error = errorf(ErrInvalidArgument, "filters, Drops, NoCopy, Rebuilds and BatchSize do not apply to Work: leave them out")

// LeaseFor sets how long a worker has a job to itself. After that time, another worker may take the job over. The default is 60 s.
func LeaseFor(d time.Duration) WorkOption {
	return workerOption(func(w *worker) error {
		w.lease = d
		return checkPositive("the lease", d)
	})
}

// MaxAttempts sets after how many attempts a job is given up, and moved to the table QUEUE.failed. The default is 20, and 0 means
// no limit.
func MaxAttempts(n int) WorkOption {
	return workerOption(func(w *worker) error {
		if w.attempts = n; n < 0 {
			return errorf(ErrInvalidArgument, "the number of attempts is negative: pass 0 for no limit")
		}
		return nil
	})
}

type worker struct {
	lease     time.Duration
	attempts  int
	idle      time.Duration
	txOptions []TxOption

	db        *DB
	queue     string
	perform   func(context.Context, Job) (func(*TableTx) error, error)
	options   txOptions // of the transaction that finishes a job
	nextPause func() time.Duration
}

// A leaseResult is the result of the action Lease.
type leaseResult struct {
	state byte
	key   string
	job   Job
}

// Work calls perform for each due job of a queue, one job at a time and outside any transaction. If perform succeeds, one transaction
// removes the job and calls save, unless save is nil. So perform may run several times for a job, and the writes of save commit at most
// once. As in [DB.Run], save may be called again. If perform or that transaction fails, Work logs the error, and the job is due again
// when its lease ends. A panic reaches the caller. The context of perform also ends when the DB is closed.
//
// Work outlasts outages of the server. It returns when the context ends, with an error that matches the context's; with [ErrClosed];
// with nil after [UntilIdle]; or when the server refuses the client or the queue. Inside the function of a transaction it fails with
// [ErrInvalidArgument], unless it is [Independent].
func (db *DB) Work(
	ctx context.Context, queue string, perform func(ctx context.Context, job Job) (save func(tx *TableTx) error, err error),
	options ...WorkOption,
) error {
	w := &worker{db: db, queue: queue, perform: perform}
	if err := w.prepare(options); err != nil {
		return err
	} else if !w.options.independent && db.nesting.isInside(ctx) {
		return nestedCallError("Work", "call it before or after the transaction")
	}
	return w.run(ctx)
}

func (w *worker) prepare(options []WorkOption) (err error) {
	w.lease, w.attempts, w.idle, w.nextPause = leaseDefault, jobAttemptsDefault, Forever, randomWorkerPause
	if w.perform == nil {
		return errorf(ErrInvalidArgument, "the function is nil")
	} else if err := checkKeys(w.queue); err != nil {
		return err
	}
	for _, option := range options {
		if option == nil {
			return errorf(ErrInvalidArgument, "an option is nil")
		} else if err := option.configureWorker(w); err != nil {
			return err
		}
	}
	if limit := tableBytesMax - len(failedJobsSuffix); w.attempts > 0 && len(w.queue) > limit {
		return errorf(ErrInvalidArgument, "the name of a queue must be at most %d bytes, to leave room for %q", limit, failedJobsSuffix)
	}
	w.options, err = newOptionsWithoutKey("Work", w.txOptions)
	return err
}

// randomWorkerPause keeps workers that have started together from asking for jobs in step.
func randomWorkerPause() time.Duration {
	return workerPauseMin + time.Duration(rand.Int63n(int64(workerPauseMax-workerPauseMin)))
}

func (w *worker) run(ctx context.Context) error {
	client := w.db.client
	// Work cannot return while perform is running, so perform has to learn of a Close too.
	performing, stopPerforming := context.WithCancel(ctx)
	defer stopPerforming()
	stopWatching := context.AfterFunc(client.life, stopPerforming)
	defer stopWatching()

	isFailing := false
	for lastWork := time.Now(); ; {
		leased, err := w.leaseNext(ctx)
		var pause time.Duration
		switch {
		case client.life.Err() != nil:
			return errClientClosed
		case ctx.Err() != nil:
			return client.stopped(ctx, nil)
		case endsWorker(err):
			return err
		case err != nil:
			if pause = w.nextPause(); !isFailing {
				w.warn(ctx, "a worker cannot lease a job, and keeps trying", "error", err)
			}
		case leased.state == leaseNoJob:
			idleLeft := w.idle - time.Since(lastWork)
			if idleLeft <= 0 {
				return nil
			}
			pause = min(w.nextPause(), idleLeft)
		case leased.state == leaseGivenUp:
			w.warn(ctx, "a job has had all its attempts, and is given up",
				"job", leased.job.ID, "attempts", leased.job.Attempt, "moved_to", w.queue+failedJobsSuffix)
			lastWork = time.Now()
		default:
			w.process(ctx, performing, leased)
			lastWork = time.Now()
		}
		if isFailing = err != nil; pause > 0 {
			client.wait(ctx, client.life.Done(), time.Now().Add(pause))
		}
	}
}

// leaseNext runs a transaction with only a Lease. The result counts only if the error is nil.
func (w *worker) leaseNext(ctx context.Context) (leased leaseResult, err error) {
	fields := appendVarint(appendVarint(appendText(nil, w.queue), milliseconds(w.lease)), uint64(w.attempts))
	send := func(tx *TableTx) error {
		return tx.writeNow(ctx, actionLease, fields, func(d *decoder) { leased = d.leaseResult() })
	}
	_, err = w.db.run(ctx, siteOf(send), send, txOptions{retries: tableRetries, independent: w.options.independent})
	return leased, err
}

func (d *decoder) leaseResult() leaseResult {
	leased := leaseResult{state: d.u8()}
	if leased.state > leaseGivenUp {
		d.fail("it has the unknown result %d of a lease", leased.state)
	} else if leased.state != leaseNoJob {
		leased.key = d.text()
		leased.job = Job{ID: d.text(), Attempt: d.countUpTo(math.MaxInt), Payload: d.bytes()}
	}
	return leased
}

// endsWorker reports whether a lease has failed in a way that neither time nor a new connection can mend.
func endsWorker(err error) bool {
	return errors.Is(err, ErrInvalidArgument) || errors.Is(err, ErrForbidden) || errors.Is(err, ErrUnsupported) || isRefusal(err)
}

// process performs a leased job and finishes it. Failures are only logged, because one bad job must not stop the others.
func (w *worker) process(ctx, performing context.Context, leased leaseResult) {
	warn := func(message string, details ...any) {
		w.warn(ctx, message, append([]any{"job", leased.job.ID, "attempt", leased.job.Attempt}, details...)...)
	}
	save, err := w.perform(performing, leased.job)
	if err != nil {
		warn("a job has failed, and is due again after its lease", "error", err)
	} else if isTakenOver, err := w.finish(ctx, leased.key, save); err != nil {
		warn("finishing a job has failed; unless that has committed, the job is due again after its lease", "error", err)
	} else if isTakenOver {
		warn("a job has outlasted its lease, and another worker has taken it over: raise LeaseFor")
	}
}

// finish removes a job and calls save in one transaction, unless the job no longer has the key of this worker's lease.
func (w *worker) finish(ctx context.Context, key string, save func(*TableTx) error) (isTakenOver bool, err error) {
	remove := func(tx *TableTx) error {
		payload, err := tx.Get(ctx, w.queue, key)
		if isTakenOver = payload == nil; err != nil || isTakenOver {
			return err
		} else if err := tx.Delete(w.queue, key); err != nil || save == nil {
			return err
		}
		return save(tx)
	}
	site := siteOf(remove)
	if save != nil { // The hot keys that the server remembers for a site are those of the application's function.
		site = siteOf(save)
	}
	_, err = w.db.run(ctx, site, remove, w.options)
	return isTakenOver, err
}

func (w *worker) warn(ctx context.Context, message string, details ...any) {
	w.db.client.settings.log().With("queue", w.queue).WarnContext(ctx, "seriatim: "+message, details...)
}
