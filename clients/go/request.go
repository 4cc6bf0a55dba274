package seriatim

import (
	"sync/atomic"
	"time"
)

// The stages of a request. Its caller and its connection race for the step after sent, and the loser cleans up.
const (
	stageWaiting   = iota // in the queue of a connection
	stageSent             // from here on, the server may execute it
	stageFinished         // its results are set
	stageAbandoned        // its caller has left
)

// A request is one attempt on one connection.
type request struct {
	question
	conn     *conn
	deadline time.Time
	awaited  bool // by a call
	stage    atomic.Int32
	done     chan struct{} // closed when it is finished; nil if nobody waits
	finished func()        // called before that, if it is not nil

	// Set by the writer.
	sentAt time.Time
	before knowledge
	shared *request // the next begin of the same frame

	// The results.
	err     error
	reply   []byte
	pointer uint64 // of a begin
	view    *view  // of a begin or a snapshot

	short [16]byte // holds a short reply
}

// A question is the part of a request that a call repeats.
type question struct {
	op      opcode
	body    []byte       // of all but begins and snapshots, which the writer encodes with the newest base
	options beginOptions // of a begin
	alone   bool         // a begin that shares no frame
	noBase  bool
	begins  bool     // a transaction at a table server
	chained *request // a begin to send right after this commit
	cleanup *cleanup // the job that it does, if nobody waits for it
}

// wasSent reports whether the server may have executed a request that is finished or abandoned.
func (r *request) wasSent() bool { return r != nil && !r.sentAt.IsZero() }

// finish publishes the results.
func (r *request) finish(err error) {
	r.err = err
	if r.cleanup != nil && mayPass(err) && !r.cleanup.life.expired() {
		r.conn.client.postpone(*r.cleanup)
	}
	if r.stage.Swap(stageFinished) == stageAbandoned {
		r.abortUnused()
		return
	}
	if r.finished != nil {
		r.finished()
	}
	if r.awaited {
		r.conn.waking.Add(1)
	}
	if r.done != nil {
		close(r.done)
	}
}

// abortUnused aborts the transaction of a finished begin, which would otherwise expire and stay invalid.
func (r *request) abortUnused() {
	if r.op == opBegin && (r.err == nil || r.err == errMismatch) {
		r.conn.client.cleanUp(cleanup{ending{opAbort, r.pointer}, newLifetime(r)})
	} else if r.begins && r.err == nil {
		r.conn.abortTableTx(begunBy(r))
	}
}

// abandon gives the request up. It returns false if it has finished, and then the results are the caller's.
func (r *request) abandon() bool {
	return r.conn.withdraw(r) || r.stage.CompareAndSwap(stageSent, stageAbandoned)
}
