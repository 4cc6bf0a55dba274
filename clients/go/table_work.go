package seriatim

// A worker has up to its concurrency of lanes, each a goroutine that takes and performs one job after the other. A lane ends when the
// whole worker is idle, and a lane that gets a job starts the missing lanes. The caller's goroutine only waits, so that it can return
// although a perform hangs. What a lane does with one job is in table_lease.go.

import (
	"context"
	"errors"
	"math"
	"math/rand/v2"
	"runtime"
	"sync"
	"sync/atomic"
	"time"
)

// The numbers of "What a worker does" in formats/wire/JOBS.md, and the defaults that all clients share.
const (
	leaseDefault       = time.Minute
	timeLimitDefault   = time.Hour
	jobAttemptsDefault = 20
	workerPauseMin     = 50 * time.Millisecond
	workerPauseMax     = 500 * time.Millisecond
)

const (
	// busyWaitMin keeps a lane without a job from asking in a tight loop, while another lane is busy and the idle time is 0.
	busyWaitMin = 100 * time.Millisecond
	// leaveWait is how long a worker whose context has ended waits for the replies to its Takes.
	leaveWait = time.Second
)

// processNumber lets the server keep apart the jobs that may have killed a process.
var processNumber = rand.Uint64()

// A Job is what [DB.Work] passes to its function.
type Job struct {
	ID      string // the same in all attempts, so it can serve as an idempotency key for another service
	Payload []byte
	Attempt int // from 1
	_       struct{}
}

// A WorkOption configures [DB.Work]: [Concurrency], [TimeLimit], [MaxAttempts], [RetryPause], [LeaseFor] and [UntilIdle], and for the
// transaction that saves a job [SnapshotIsolation], [Lifetime], [Label], [Retries] and [Independent].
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

var errOnlyForConsume error = errorf(ErrInvalidArgument,
	"filters, Drops, NoCopy, Pieces, Rebuilds and BatchSize do not apply to Work: leave them out")

// Concurrency sets how many jobs a call of [DB.Work] performs at a time. The default is 1.
func Concurrency(n int) WorkOption {
	return workerOption(func(w *worker) error {
		if w.concurrency = n; n < 1 {
			return errorf(ErrInvalidArgument, "the concurrency must be at least 1")
		}
		return nil
	})
}

// TimeLimit sets the longest time of one perform, which may be [Forever]. After that time, the worker cancels the context of perform,
// reports the attempt as failed, and goes on without waiting. The default is one hour, or the lease if that is longer.
func TimeLimit(d time.Duration) WorkOption {
	return workerOption(func(w *worker) error {
		w.timeLimit = d
		return checkPositive("the time limit", d)
	})
}

// RetryPause sets the pause after a job's first failure. It doubles with each attempt, up to an hour. The default is 1 s, or the lease
// if that is shorter.
func RetryPause(d time.Duration) WorkOption {
	return workerOption(func(w *worker) error {
		w.retryPause = d
		return checkPositive("the retry pause", d)
	})
}

// LeaseFor sets how long a dead worker keeps a job. A live worker renews its lease. The default is 60 s.
func LeaseFor(d time.Duration) WorkOption {
	return workerOption(func(w *worker) error {
		w.lease = d
		return checkPositive("the lease", d)
	})
}

// MaxAttempts sets after how many attempts a job is given up, and listed by [DB.FailedJobs]. The default is 20, and 0 means no limit.
func MaxAttempts(n int) WorkOption {
	return workerOption(func(w *worker) error {
		if w.attempts = n; n < 0 {
			return errorf(ErrInvalidArgument, "the number of attempts is negative: pass 0 for no limit")
		}
		return nil
	})
}

type worker struct {
	concurrency, attempts              int
	lease, timeLimit, retryPause, idle time.Duration
	txOptions                          []TxOption

	db        *DB
	queue     string
	perform   func(context.Context, Job) (func(*TableTx) error, error)
	options   txOptions // of the transaction that saves a job
	number    uint64
	policy    []byte
	nextPause func() time.Duration

	life       context.Context // outlasts the caller's context, and ends when Work returns
	taking     context.Context // ends when a stopped worker no longer waits for its Takes
	performing context.Context // ends with the caller's context, a close or a panic
	interrupt  context.CancelFunc
	stopped    context.Context // ends when the worker takes no further job
	stop       context.CancelFunc
	takes      atomic.Int64 // that may be at the server
	isFailing  atomic.Bool  // the latest Take has failed
	lanesEnded chan struct{}

	mu          sync.Mutex
	lanes, busy int
	lastWork    time.Time
	err         error  // the first that has ended a lane
	rethrow     func() // repeats the first panic or Goexit of the program's functions

	standInMu sync.Mutex
	standIn   *DB // through which the running jobs end after a close
}

// Work calls perform outside any transaction for each due job of a queue. If perform succeeds, one transaction removes the job and calls
// save, unless save is nil. So perform may run several times for a job, and the writes of save commit at most once. As in [DB.Run], save
// may be called again. If perform or that transaction fails, Work logs the error, and the job runs again after a growing pause. Both
// functions run in other goroutines, and a panic reaches the caller.
//
// Work outlasts outages of the server. It returns nil after [DB.StopWorkers] or [UntilIdle], and an error when the server refuses the
// client or the queue. It also returns when the context ends, with an error that matches the context's, and with [ErrClosed]. Those two
// cancel the context of perform, but Work still waits for perform and saves a success. That context also ends at the [TimeLimit], and
// when the worker notices that the job is cancelled.
func (db *DB) Work(
	ctx context.Context, queue string, perform func(ctx context.Context, job Job) (save func(tx *TableTx) error, err error),
	options ...WorkOption,
) error {
	w := &worker{db: db, queue: queue, perform: perform}
	if err := w.prepare(options); err != nil {
		return err
	} else if err := db.refuseNested(ctx, "Work", w.options.independent); err != nil {
		return err
	}
	return w.run(ctx)
}

// StopWorkers makes every call of [DB.Work], now or later, take no further job, finish and save its running jobs, and return nil. It
// neither cancels perform nor waits for it.
func (db *DB) StopWorkers() { db.stopWorkers() }

func (w *worker) prepare(options []WorkOption) (err error) {
	w.concurrency, w.lease, w.attempts, w.idle, w.nextPause = 1, leaseDefault, jobAttemptsDefault, Forever, randomWorkerPause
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
	if w.timeLimit == 0 {
		w.timeLimit = max(timeLimitDefault, w.lease)
	}
	w.number = rand.Uint64()
	w.policy = appendVarint(appendVarint(appendVarint(nil, milliseconds(w.lease)), uint64(w.attempts)), milliseconds(w.retryPause))
	w.options, err = newOptionsWithoutKey("Work", w.txOptions)
	return err
}

// randomWorkerPause keeps workers that have failed together from asking again in step.
func randomWorkerPause() time.Duration {
	return workerPauseMin + rand.N(workerPauseMax-workerPauseMin)
}

func (w *worker) run(ctx context.Context) error {
	client := w.db.client
	var endLife, endTakes context.CancelFunc
	w.life, endLife = context.WithCancel(context.WithoutCancel(ctx))
	w.taking, endTakes = context.WithCancel(w.life)
	w.performing, w.interrupt = context.WithCancel(ctx)
	w.stopped, w.stop = context.WithCancel(w.db.working)
	defer w.closeStandIn()
	defer endLife()
	defer endTakes()
	defer w.interrupt()
	defer w.stop()
	stopWatching := context.AfterFunc(client.life, w.interrupt)
	defer stopWatching()

	w.lanes, w.lastWork, w.lanesEnded = 1, time.Now(), make(chan struct{})
	go w.runLane()
	w.awaitLanes(endTakes)

	w.mu.Lock()
	err, rethrow := w.err, w.rethrow
	w.mu.Unlock()
	switch {
	case rethrow != nil:
		rethrow()
	case w.db.isClosing.Load():
		return errClientClosed
	case ctx.Err() != nil:
		return client.stopped(ctx, nil)
	}
	return err
}

func (w *worker) awaitLanes(endTakes func()) {
	select {
	case <-w.lanesEnded:
		return
	case <-w.stopped.Done():
	case <-w.performing.Done():
		w.stop()
	}
	if w.takes.Load() > 0 { // A lane counts its Take before it looks for a stop.
		go w.ask(w.taking, w.db, workerLeave, appendU64(nil, w.number))
	}
	timeout := time.AfterFunc(w.db.client.settings.timeout, endTakes)
	defer timeout.Stop()
	select {
	case <-w.lanesEnded:
	case <-w.performing.Done():
		shorter := time.AfterFunc(leaveWait, endTakes)
		defer shorter.Stop()
		<-w.lanesEnded
	}
}

func (w *worker) isInterrupted() bool {
	return w.performing.Err() != nil || w.db.client.life.Err() != nil
}
func (w *worker) isStopping() bool { return w.stopped.Err() != nil || w.isInterrupted() }

// runLane takes over one of the counted lanes.
func (w *worker) runLane() {
	// The jobs of a lane share a context, and Work ends it, because programs may leave goroutines running with it.
	var shared struct {
		ctx    context.Context
		cancel context.CancelCauseFunc
	}
	for l := w.nextJob(); l != nil; l = w.nextJob() {
		if shared.ctx == nil || shared.ctx.Err() != nil {
			shared.ctx, shared.cancel = context.WithCancelCause(w.performing)
		}
		w.noteStart()
		if l.cancel = shared.cancel; !l.process(shared.ctx) {
			return
		}
		w.noteEnd()
	}
	w.endLane()
}

func (w *worker) endLane() {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.lanes--; w.lanes == 0 {
		close(w.lanesEnded)
	}
}

func (w *worker) noteStart() {
	w.mu.Lock()
	defer w.mu.Unlock()
	for w.busy++; w.lanes < w.concurrency && !w.isStopping(); w.lanes++ {
		go w.runLane()
	}
}

func (w *worker) noteEnd() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.busy, w.lastWork = w.busy-1, time.Now()
}

// idleLeft returns the least time until the worker is idle.
func (w *worker) idleLeft() time.Duration {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.busy > 0 {
		return max(w.idle, busyWaitMin)
	}
	return w.idle - time.Since(w.lastWork)
}

// notePanic ends the worker. The cause is nil after a Goexit, with which a test's t.Fatal ends its goroutine.
func (w *worker) notePanic(cause any) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.rethrow == nil && cause == nil {
		w.rethrow = runtime.Goexit
	} else if w.rethrow == nil {
		w.rethrow = func() { panic(cause) }
	}
	w.interrupt()
}

func (w *worker) endWith(err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.err == nil {
		w.err = err
	}
	w.stop()
}

// nextJob returns nil if the lane ends.
func (w *worker) nextJob() *lease {
	for {
		l, err := w.take()
		switch {
		case l != nil:
			w.isFailing.Store(false)
			return l
		case w.isStopping():
			return nil
		case endsWorker(err):
			w.endWith(err)
			return nil
		case err != nil:
			if !w.isFailing.Swap(true) {
				w.warn("a worker cannot take a job, and keeps trying", "error", err)
			}
			w.db.client.wait(w.stopped, nil, time.Now().Add(w.nextPause()))
		default:
			if w.isFailing.Store(false); w.idleLeft() <= 0 {
				return nil
			}
		}
	}
}

func (w *worker) countTakes(change int64) {
	w.takes.Add(change)
	if w.db.takes.Add(change) == 0 {
		hint(w.db.takesEnded)
	}
}

func (w *worker) take() (*lease, error) {
	w.countTakes(1)
	defer w.countTakes(-1)
	if w.isStopping() {
		return nil, nil
	}
	call, timeLeft := w.db.client.newWaitingCall(w.taking, min(max(w.idleLeft(), 0), pollWaitMax))
	d, _, err := call.askTablesAnew(&question{op: opWorker}, 0, func() []byte {
		body := append(appendU64(appendU64(w.newRequest(workerTake), w.number), processNumber), w.policy...)
		if w.stopped.Err() != nil { // This copy may go to another server than the Leave.
			return appendVarint(body, 0)
		}
		return append(body, timeLeft()...)
	})
	if err != nil || !d.flag() {
		return nil, d.endWith(err)
	}
	l := &lease{worker: w, receipt: d.text(), job: Job{ID: d.text(), Attempt: d.countUpTo(math.MaxInt), Payload: d.bytes()}}
	if err := d.end(); err != nil {
		return nil, err
	}
	return l, nil
}

// releaseUnused gives back the job of an abandoned Take, which would otherwise wait for the end of its lease.
func releaseUnused(r *request) {
	asked, reply := decoder{rest: r.body}, decoder{rest: r.reply}
	if asked.u8() == workerTake && reply.u8() == 0 && reply.flag() {
		body := appendText(appendText([]byte{workerRelease}, asked.text()), reply.text())
		r.conn.submit(&request{op: opWorker, body: body})
	}
}

// endsWorker reports whether a Take has failed in a way that neither time nor a new connection can mend.
func endsWorker(err error) bool {
	return errors.Is(err, ErrInvalidArgument) || errors.Is(err, ErrForbidden) || errors.Is(err, ErrUnsupported) || isRefusal(err)
}

func (w *worker) newRequest(action byte) []byte {
	return appendText(append(make([]byte, 0, 64+len(w.queue)), action), w.queue)
}

func (w *worker) ask(ctx context.Context, db *DB, action byte, fields []byte) (decoder, error) {
	call := db.client.newCall(ctx)
	d, _, err := call.askTables(&question{op: opWorker, body: append(w.newRequest(action), fields...)}, 0)
	return d, err
}

// openDB returns the worker's database, or after its close a stand-in with the same settings.
func (w *worker) openDB() (*DB, error) {
	closed := w.db.client
	if closed.life.Err() == nil {
		return w.db, nil
	}
	w.standInMu.Lock()
	defer w.standInMu.Unlock()
	if w.standIn == nil {
		settings := closed.settings
		settings.sequencer = &closed.conn.Load().server.sequencer
		client, err := startClient(w.life, closed.route.given, settings, true)
		if err != nil {
			return nil, err
		}
		w.standIn = newDB(client)
	}
	return w.standIn, nil
}

// closeStandIn follows the end of the worker's life, after which no stand-in can connect.
func (w *worker) closeStandIn() {
	w.standInMu.Lock()
	defer w.standInMu.Unlock()
	if w.standIn != nil {
		w.standIn.Close()
	}
}

func (w *worker) warn(message string, details ...any) {
	w.db.client.settings.log().With("queue", w.queue).WarnContext(w.life, "seriatim: "+message, details...)
}
