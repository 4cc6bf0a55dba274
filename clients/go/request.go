package seriatim

import (
	"math"
	"sync"
	"sync/atomic"
	"time"
)

// A request is one frame on one connection. Begins or commits that wait for the writer at the same time share a request, and with
// it the buffer, the entry among the pending requests and the wake-up. Each caller has a seat in it.
//
// Who writes what:
//   - Callers add seats and items under conn.mu, until the writer takes the request or the alarm rings for it.
//   - The writer numbers the seats and sets sentAt and before, under conn.mu.
//   - One goroutine takes the request out of the connection's queue or pending map, and is then the only one that writes the
//     results. It sets isFinished under conn.mu.
//   - A caller gives up its seat under conn.mu, and only before isFinished. So exactly one side cleans up after a seat: the
//     caller if it has stayed, and otherwise finish.
//
// Once isFinished is set, nothing changes until the request is recycled, and callers read without a lock.
type request struct {
	question  // The body holds the items of all seats, in order.
	conn      *conn
	seats     []seat  // none if no caller waits for it
	firstSeat [1]seat // saves a lone caller one allocation
	callers   int     // the seats that have not been given up

	deadline   instant       // the earliest of its callers, or zero if it has none
	wakeUp     chan struct{} // ready when it is finished, or closed earlier by the alarm; nil if nobody waits
	lateWakeUp chan struct{} // made before the alarm closes wakeUp, and then closed when it is finished
	isFinished atomic.Bool
	isPooled   bool // it has at most one seat, and its wakeUp gets one message instead of being closed

	// Set by the writer.
	count  uint32 // of the seats that were sent
	sentAt time.Time

	// The results.
	err          error
	reply        []byte
	sparePointer uint64 // of a commit at a table server; 0 if it has brought no spare

	// Only for a sequencer. These come last, so that a request for tables takes fewer lines of the processor's cache.
	spares       *request // the chained begin that follows these commits; its seats correspond to theirs
	before       knowledge
	firstPointer uint64         // the result of a begin
	origin       *txOrigin      // of a begin
	view         *view          // of a begin or a snapshot
	outcomes     commitOutcomes // of a commit
}

// A question is the part of a request that a call repeats.
type question struct {
	op      opcode
	alone   bool // a begin or a commit that shares no frame
	noBase  bool
	begins  bool         // a transaction at a table server
	chains  bool         // a commit with a begin right after it
	body    []byte       // of all but begins and snapshots, which the writer encodes with the newest base
	options beginOptions // of a begin, or of the one that a commit chains
	cleanup *cleanup     // the job that it does, if nobody waits for it

	// A commit at a table server may ask for a spare. That goes to the pool of whichever connection has carried the request.
	wantsSpare   bool
	spareOptions spareOptions
}

// A seat is one caller's part of a request.
type seat struct {
	itemEnd uint32    // in the request's body; the item starts where that of the previous seat ends
	place   uint32    // among the seats that were sent, and so in the reply; or notSent
	state   seatState // the only field that changes after the request was sent, so the reader does not look at it
}

const notSent = math.MaxUint32

type seatState uint8

const (
	seatTaken     seatState = iota
	seatWithdrawn           // given up before the request was sent, so the frame omits it
	seatAbandoned           // given up after that, so the server may execute it
)

// A commitOutcome is the server's answer to one item of a commit.
type commitOutcome struct {
	csn uint64
	err error
}

// commitOutcomes holds the answers to the items of a commit, by place. Errors are rare, and would triple the size of an entry.
type commitOutcomes struct {
	csns      []uint64
	refusals  map[uint32]error
	malformed error // replaces all answers
}

func (o commitOutcomes) at(place uint32) commitOutcome {
	if o.malformed != nil {
		return commitOutcome{err: o.malformed}
	}
	return commitOutcome{o.csns[place], o.refusals[place]}
}

// item returns the part of the body that belongs to a seat.
func (r *request) item(seat int) []byte {
	var start uint32
	if seat > 0 {
		start = r.seats[seat-1].itemEnd
	}
	return r.body[start:r.seats[seat].itemEnd]
}

// keepReply copies a body out of the reader's buffer. The copy is never reused, because the program gets parts of it as values.
func (r *request) keepReply(body []byte) {
	r.reply = make([]byte, len(body))
	copy(r.reply, body)
}

// finish publishes the results, and aborts the transactions that were begun for callers who have left.
func (r *request) finish(err error) {
	r.err = err
	if r.cleanup != nil && mayPass(err) && !r.cleanup.life.expired() {
		r.conn.client.postpone(*r.cleanup)
	}
	r.conn.mu.Lock()
	r.isFinished.Store(true)
	r.conn.mu.Unlock()
	for i := range r.seats {
		if r.seats[i].state == seatAbandoned {
			ticket{r, i}.abortUnused()
		}
	}
	if r.wantsSpare && !r.sentAt.IsZero() { // before the wake-up, so that the caller's next transaction finds the spare
		r.conn.spares.receive(r.spareOptions, r.sparePointer)
	}
	if r.deadline != 0 { // Its callers are in call.attempt.
		r.conn.waking.Add(int64(r.callers))
	}
	switch { // This comes last, because the caller may then recycle the request.
	case r.lateWakeUp != nil:
		close(r.lateWakeUp)
	case r.isPooled && len(r.seats) == 0: // A caller that has given up may still hold its ticket.
		r.recycle()
	case r.isPooled:
		r.wakeUp <- struct{}{}
	case r.wakeUp != nil:
		close(r.wakeUp)
	}
}

// A requestPool has the requests of a client of tables. No callers share these, so each call would otherwise allocate a request and
// a channel. The pool is not shared between clients: a channel belongs to its bubble of testing/synctest.
type requestPool struct{ pool sync.Pool }

func (p *requestPool) get() *request {
	if req, ok := p.pool.Get().(*request); ok {
		return req
	}
	return &request{wakeUp: make(chan struct{}, 1), isPooled: true}
}

// recycle is for the last user of a finished request. It is optional.
func (r *request) recycle() {
	if r.isPooled && r.lateWakeUp == nil { // Otherwise the alarm has closed its channel.
		client, wakeUp := r.conn.client, r.wakeUp
		*r = request{}
		r.wakeUp, r.isPooled = wakeUp, true
		client.requests.pool.Put(r)
	}
}

// A ticket names one seat of a request. The zero ticket stands for an attempt that was not sent.
type ticket struct {
	*request
	seat int
}

// wasSent reports whether the server may have executed the attempt. The ticket is one that call.attempt has returned.
func (t ticket) wasSent() bool { return t.request != nil && !t.sentAt.IsZero() }

// pointer returns the caller's transaction, after a begin has finished.
func (t ticket) pointer() uint64 { return t.firstPointer + uint64(t.seats[t.seat].place) }

// outcome returns the caller's answer, after a commit has finished without an error.
func (t ticket) outcome() commitOutcome { return t.outcomes.at(t.seats[t.seat].place) }

// spare returns the caller's seat in the begin that was sent with its commit, or the zero ticket.
func (t ticket) spare() ticket {
	if !t.wasSent() || t.spares == nil {
		return ticket{}
	}
	return ticket{t.spares, t.seat}
}

// abortUnused aborts the transaction of a finished begin, which would otherwise expire and stay invalid.
func (t ticket) abortUnused() {
	if t.op == opBegin && (t.err == nil || t.err == errMismatch) {
		t.conn.client.cleanUp(cleanup{ending{opAbort, t.pointer()}, t.origin.life})
	} else if t.begins && t.err == nil {
		t.conn.abortTableTx(begunBy(t.request))
	} else if t.op == opWorker && t.err == nil {
		releaseUnused(t.request)
	}
}

// giveUp leaves the request to its other callers, and returns the new state of the seat. That is still seatTaken if the request
// has finished, and then the results are the caller's.
func (t ticket) giveUp() seatState {
	t.conn.mu.Lock()
	defer t.conn.mu.Unlock()
	if t.isFinished.Load() {
		return seatTaken
	}
	t.callers--
	if !t.sentAt.IsZero() {
		t.seats[t.seat].state = seatAbandoned
		return seatAbandoned
	}
	if t.seats[t.seat].state = seatWithdrawn; t.callers == 0 {
		t.conn.queue.remove(t.request) // A server that does not read must not make the queue grow.
	}
	return seatWithdrawn
}
