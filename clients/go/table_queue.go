package seriatim

// The calls that add, cancel, retry and list jobs: see formats/wire/JOBS.md.

import (
	"context"
	"math"
	"math/rand/v2"
	"strconv"
	"sync/atomic"
	"time"
)

const (
	failedJobsSuffix = ".failed"
	failedJobsPage   = 1000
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

// Delay makes a job due this long after its enqueue, instead of at once. The time is rounded up to milliseconds.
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

// lastJobNumber is the first number of the latest ID. It grows, so that the jobs of a process run in the order of their enqueues.
var lastJobNumber atomic.Uint64

func newJobID() string {
	random := rand.Uint64()
	fromClock := uint64(time.Now().UnixMilli())<<22 + random>>(64-21)
	for {
		last := lastJobNumber.Load()
		if number := max(fromClock, last+1); lastJobNumber.CompareAndSwap(last, number) {
			return strconv.FormatUint(number, 10) + "-" + strconv.FormatUint(random&math.MaxUint32, 10)
		}
	}
}

// EnqueueJob adds a job to a queue, which is a table, and returns the job's ID. A worker of [DB.Work] gets the job if the transaction
// commits. The only option is [Delay].
func (tx *TableTx) EnqueueJob(queue string, payload []byte, options ...EnqueueOption) (id string, _ error) {
	e, err := newEnqueueOptions(options)
	if err != nil {
		return "", tx.refuse(err)
	} else if len(e.txOptions) > 0 {
		return "", tx.refuse(errorf(ErrInvalidArgument, "TableTx.Enqueue takes only the option Delay: pass the transaction's options to Run"))
	}
	id = newJobID()
	if err := buffer(tx, writeEnqueue, queue, id, payload, e.delay); err != nil {
		return "", err
	}
	return id, nil
}

// Enqueue is [TableTx.EnqueueJob] for a caller that does not need the ID.
func (tx *TableTx) Enqueue(queue string, payload []byte, options ...EnqueueOption) error {
	_, err := tx.EnqueueJob(queue, payload, options...)
	return err
}

// EnqueueJob is [TableTx.EnqueueJob] in a transaction of its own, like [DB.Put]. The options are [Delay] and those of [DB.Run]. With
// an [IdempotencyKey], the [AlreadyCommittedError] of a repetition has the first job's ID as its result.
func (db *DB) EnqueueJob(ctx context.Context, queue string, payload []byte, options ...EnqueueOption) (id string, _ error) {
	return db.enqueue(ctx, "EnqueueJob", queue, payload, options)
}

// Enqueue is [DB.EnqueueJob] for a caller that does not need the ID.
func (db *DB) Enqueue(ctx context.Context, queue string, payload []byte, options ...EnqueueOption) error {
	_, err := db.enqueue(ctx, "Enqueue", queue, payload, options)
	return err
}

func (db *DB) enqueue(ctx context.Context, method, queue string, payload []byte, options []EnqueueOption) (id string, _ error) {
	e, err := newEnqueueOptions(options)
	if err != nil {
		return "", err
	} else if err := checkKeys(queue); err != nil { // With an idempotency key, a request would precede the write's own check.
		return "", err
	}
	encode := func() []byte { return appendWrite(nil, writeEnqueueWithoutID, queue, "", payload, e.delay) }
	err = db.writeOnce(ctx, method, e.txOptions, encode, func(tx *TableTx) (err error) {
		if id, err = tx.EnqueueJob(queue, payload, Delay(e.delay)); err != nil || tx.run.claim == nil {
			return err
		}
		return tx.SetResult(ctx, []byte(id))
	})
	if err != nil {
		return "", err
	}
	return id, nil
}

// CancelJob removes a job that is waiting, running or given up, so that nothing is saved for it. It returns false if there is no such
// job, and takes a round trip.
func (tx *TableTx) CancelJob(ctx context.Context, queue, id string) (found bool, _ error) {
	return tx.changeJob(ctx, actionCancel, queue, id)
}

// RetryJob lets a job that is given up start again with attempt 1, under the same ID. It returns false if no such job is given up,
// and takes a round trip.
func (tx *TableTx) RetryJob(ctx context.Context, queue, id string) (found bool, _ error) {
	return tx.changeJob(ctx, actionRetry, queue, id)
}

// changeJob sends a Cancel or a Retry with a job's ID, or a Finish with a receipt.
func (tx *TableTx) changeJob(ctx context.Context, action byte, queue, job string) (found bool, _ error) {
	if err := checkKeys(queue); err != nil {
		return false, tx.refuse(err)
	} else if action != actionFinish && checkKeys(job) != nil {
		return false, tx.refuse(errorf(ErrInvalidArgument, "the ID of a job is malformed: pass what EnqueueJob has returned"))
	}
	err := tx.writeNow(ctx, action, appendText(appendText(nil, queue), job), func(d *decoder) {
		if found = d.flag(); found && tx.scans.Load() != nil {
			tx.noteRangeWrite(queue)
			tx.noteRangeWrite(queue + failedJobsSuffix)
		}
		if found && action == actionRetry {
			tx.noteNewJob(queue)
		}
	})
	return found && err == nil, err
}

// CancelJob is [TableTx.CancelJob] in a transaction of its own, like [DB.Put].
func (db *DB) CancelJob(ctx context.Context, queue, id string, options ...TxOption) (found bool, _ error) {
	return db.changeJob(ctx, "CancelJob", actionCancel, queue, id, options)
}

// RetryJob is [TableTx.RetryJob] in a transaction of its own, like [DB.Put].
func (db *DB) RetryJob(ctx context.Context, queue, id string, options ...TxOption) (found bool, _ error) {
	return db.changeJob(ctx, "RetryJob", actionRetry, queue, id, options)
}

func (db *DB) changeJob(ctx context.Context, method string, action byte, queue, id string, options []TxOption) (found bool, _ error) {
	encode := func() []byte { return appendText(appendText([]byte{action}, queue), id) }
	change := func(tx *TableTx) (err error) { found, err = tx.changeJob(ctx, action, queue, id); return err }
	err := db.writeOnce(ctx, method, options, encode, change)
	return found && err == nil, err
}

// A FailedJob is a job that is given up.
type FailedJob struct {
	ID       string
	Payload  []byte
	Attempts int
	Error    string // that of the last attempt
	FailedAt time.Time
	_        struct{}
}

// FailedJobs returns the jobs of a queue that are given up, in the order of their last attempts. It returns at most limit jobs, or all
// if limit is 0.
func (db *DB) FailedJobs(ctx context.Context, queue string, limit int) (jobs []FailedJob, _ error) {
	if err := checkKeys(queue); err != nil {
		return nil, err
	} else if limit < 0 {
		return nil, errorf(ErrInvalidArgument, "the limit is negative: pass 0 for no limit")
	} else if limit == 0 {
		limit = math.MaxInt
	}
	for cursor := ""; ; {
		var page []FailedJob
		fields := appendVarint(appendText(appendText(nil, queue), cursor), uint64(min(limit-len(jobs), failedJobsPage)))
		read := func(tx *TableTx) (err error) { page, cursor, err = tx.readFailedJobs(ctx, fields); return err }
		if err := db.readOnce(ctx, "FailedJobs", read); err != nil {
			return nil, err
		}
		if jobs = append(jobs, page...); cursor == "" || len(jobs) >= limit {
			return jobs, nil
		}
	}
}

// readFailedJobs is the only request of a transaction that the server ends with its reply.
func (tx *TableTx) readFailedJobs(ctx context.Context, fields []byte) (page []FailedJob, cursor string, _ error) {
	call := tx.newCall(ctx)
	d, err := tx.read(&call, actionFailed, fields)
	if err != nil {
		return nil, "", tx.fail(&call, err)
	}
	tx.pointer = 0
	for cursor = d.text(); len(d.rest) > 0 && d.err == nil; {
		job := FailedJob{ID: d.text(), Attempts: d.countUpTo(math.MaxInt), FailedAt: time.UnixMilli(int64(d.varint()))}
		job.Error, job.Payload = d.text(), d.bytes()
		page = append(page, job)
	}
	return page, cursor, tx.fail(&call, d.end())
}
