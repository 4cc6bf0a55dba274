package seriatim

import (
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// A conn is one connection, which all callers share. One goroutine writes and one reads, so that no caller blocks on the socket.
type conn struct {
	client  *Client
	address string
	socket  net.Conn // closed directly, since closing TLS may block on a write
	stream  net.Conn // the socket, or TLS over it
	frames  *frameReader
	server  welcome
	heardAt atomic.Int64 // the instant at which the last bytes arrived
	broken  atomic.Bool
	failed  chan struct{} // closed after broken and why are set
	why     error
	served  atomic.Bool  // it has brought a reply to something other than a ping
	waking  atomic.Int64 // the callers whose requests have finished, and who have not run since
	spares  sparePool    // of a table server

	mu       sync.Mutex
	work     sync.Cond // wakes the writer
	failure  error
	queue    sendQueue
	pending  map[uint64]*request // sent and unanswered, also if abandoned
	lastID   uint64
	alarm    alarm
	watchdog *time.Timer
	watching bool
	pingedAt time.Time
}

func newConn(client *Client, address string, socket, stream net.Conn) *conn {
	c := &conn{client: client, address: address, socket: socket, stream: stream, failed: make(chan struct{})}
	c.frames, c.work.L, c.pending, c.lastID = newFrameReader(c), &c.mu, map[uint64]*request{}, 1
	c.noteHeard()
	c.spares.init(c)
	c.watchdog = time.AfterFunc(time.Hour, c.watch)
	c.watchdog.Stop()
	c.alarm = alarm{timer: time.AfterFunc(time.Hour, c.ringAlarm), clock: &client.clock}
	c.alarm.timer.Stop()
	return c
}

// submitCall gives a caller a seat in a queued request. After an error nothing was sent.
func (c *conn) submitCall(q *question, deadline instant, hasAlarm bool) (ticket, error) {
	if err := c.checkSize(q); err != nil {
		return ticket{}, err
	}
	var pooled *request
	if c.client.tables {
		pooled = c.client.requests.get()
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.failure != nil {
		return ticket{}, c.failure
	}
	t := c.queue.seat(q, &c.server, pooled)
	if t.seat == 0 {
		t.conn = c
	}
	c.wakeWriterIfDue()
	if t.deadline == 0 || deadline < t.deadline {
		t.deadline = deadline
	}
	if hasAlarm {
		c.alarm.watch(deadline)
	}
	return t, nil
}

// isWriteDue reports whether the writer should take the queue now. Callers that have their replies are about to ask again, and
// their requests can share the write. The caller holds mu.
func (c *conn) isWriteDue() bool {
	return len(c.queue.requests) > 0 && (c.waking.Load() <= 0 || c.queue.newSeats >= writeSeats)
}

// wakeWriterIfDue is for a caller that holds mu.
func (c *conn) wakeWriterIfDue() {
	if c.isWriteDue() {
		c.work.Signal()
	}
}

// noteAwake is for a caller whose request has finished. The last of them tells the writer, which reads waking under mu.
func (c *conn) noteAwake() {
	if c.waking.Add(-1) == 0 {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.wakeWriterIfDue()
	}
}

// submit queues a request of the client's own, which has no seats and no deadline. After an error it was not sent.
func (c *conn) submit(req *request) error {
	if err := c.checkSize(&req.question); err != nil {
		return err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.failure == nil {
		c.enqueue(req)
	}
	return c.failure
}

// enqueue is for a caller that holds mu.
func (c *conn) enqueue(req *request) {
	req.conn = c
	c.queue.requests = append(c.queue.requests, req)
	c.wakeWriterIfDue()
}

func (c *conn) checkSize(q *question) error {
	limit := c.server.bodyBytesMax
	if uint64(len(q.body)) <= uint64(limit) {
		return nil
	}
	kind := ErrInvalidArgument
	if q.op == opCommit || q.op == opRecord {
		kind = ErrCommitRefused
	}
	return errorf(kind, "the request has %d bytes; the limit is %d", len(q.body), limit)
}

// fail closes the connection, and ends all its requests.
func (c *conn) fail(why error) {
	if errors.Is(why, io.EOF) || errors.Is(why, io.ErrUnexpectedEOF) {
		why = errors.New("the server closed the connection")
	}
	c.mu.Lock()
	if c.failure != nil {
		c.mu.Unlock()
		return
	}
	lost := &setback{fmt.Errorf("lost the connection to %s: %s", c.address, describe(why))}
	c.failure, c.why = lost, why
	c.broken.Store(true)
	close(c.failed)
	requests := c.queue.requests
	for _, req := range c.pending {
		requests = append(requests, req)
	}
	c.queue, c.pending = sendQueue{}, nil
	c.alarm.timer.Stop()
	c.watchdog.Stop()
	c.work.Signal()
	c.mu.Unlock()

	c.socket.Close()
	for _, req := range requests {
		req.finish(lost)
	}
}

// Read notes that the server is alive, also in the middle of a long reply.
func (c *conn) Read(p []byte) (int, error) {
	n, err := c.stream.Read(p)
	c.noteHeard()
	return n, err
}

func (c *conn) noteHeard() { c.heardAt.Store(int64(c.client.clock.now())) }

// heard saves a reading of the clock where a reply has just arrived.
func (c *conn) heard() instant { return instant(c.heardAt.Load()) }

func (c *conn) readReplies() {
	for {
		reply, err := c.frames.next()
		if err == nil {
			err = c.deliver(reply)
		}
		if err != nil {
			c.fail(err)
			return
		}
	}
}

// deliver finishes the request that a reply answers. An error ends the connection.
func (c *conn) deliver(reply frame) error {
	if reply.op == opError {
		return c.deliverError(reply)
	}
	req := c.take(reply.id)
	if !c.served.Load() && req != nil && req.op != opPing {
		c.served.Store(true)
	}
	d := decoder{rest: reply.body}
	switch {
	case req == nil && reply.hasSpare:
		return errSpareUnasked
	case req == nil: // late or repeated
	case reply.op != req.op+opReply:
		req.finish(errorf(ErrProtocol, "op %#x answers a request with op %#x", reply.op, req.op))
	case reply.hasSpare:
		req.finish(req.readWithSpare(reply.body))
	case req.op == opBegin:
		var err error
		req.firstPointer, req.view, err = c.client.session.readBegin(&d, uint64(req.count), req.before)
		req.origin = &txOrigin{client: c.client, options: req.options, view: req.view, life: newLifetime(req)}
		req.finish(err)
	case req.op == opCommit:
		req.outcomes = d.commitOutcomes(req)
		req.finish(nil)
	case req.op == opSnapshot:
		var err error
		req.view, err = c.client.session.readView(&d, req.before)
		req.finish(err)
	default:
		req.keepReply(reply.body)
		req.finish(nil)
	}
	return nil
}

func (c *conn) deliverError(reply frame) error {
	refusal, err := decodeServerError(reply.body)
	if err != nil {
		return err
	}
	req := c.take(reply.id)
	if refusal.closes || reply.id == 0 {
		c.fail(refusal) // first, so that the caller's next attempt does not find this connection
		err = refusal
	}
	if req != nil {
		req.finish(refusal)
	}
	return err
}

func (c *conn) take(id uint64) *request {
	c.mu.Lock()
	defer c.mu.Unlock()
	req := c.pending[id]
	delete(c.pending, id)
	return req
}

// hasLooseEnds reports whether a cleanup, or a begin that will need one, is unanswered.
func (c *conn) hasLooseEnds() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, req := range c.pending {
		if req.cleanup != nil || req.op == opBegin && req.callers < int(req.count) {
			return true
		}
	}
	return slices.ContainsFunc(c.queue.requests, func(req *request) bool { return req.cleanup != nil })
}

// heartbeat pings a silent server while transactions are open, and returns the time until the next check. A machine that fails
// closes no connection, and its successor ends the transactions unless the client reconnects within the grace period. The watchdog
// ends the connection if the ping gets no reply.
func (c *conn) heartbeat(now time.Time) time.Duration {
	limit, heard := c.client.settings.silenceTimeout, c.lastHeard()
	if silent := now.Sub(heard); silent < limit {
		return limit - silent
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.failure == nil && !c.pingedAt.After(heard) && c.client.openTxs.exist() {
		c.probe(now)
	}
	return limit
}

func (c *conn) lastHeard() time.Time { return c.client.clock.timeOf(c.heard()) }

// probe queues a ping that the watchdog times. The caller holds mu.
func (c *conn) probe(now time.Time) {
	c.pingedAt = now
	c.enqueue(&request{op: opPing})
}

// watch runs on the watchdog's timer, which is set only while requests are pending.
func (c *conn) watch() {
	if err := c.checkTimeouts(time.Now()); err != nil {
		c.fail(err)
	}
}

func (c *conn) checkTimeouts(now time.Time) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.watching = len(c.pending) > 0; !c.watching {
		return nil
	}
	s, oldest := &c.client.settings, now
	for _, req := range c.pending {
		if req.sentAt.Before(oldest) {
			oldest = req.sentAt
		}
	}
	next := s.replyTimeout - now.Sub(oldest)
	if c.client.tables { // A reply may wait for a store or a hot key, so only a ping has a limit.
		next = s.replyTimeout
	} else if next <= 0 {
		return noReplyIn(s.replyTimeout)
	}
	if several := c.client.route.several.Load(); several || c.client.tables {
		limit := min(s.silenceTimeout, s.replyTimeout)
		heard := c.lastHeard()
		silent, pinged := min(now.Sub(heard), now.Sub(oldest)), c.pingedAt.After(heard)
		if pinged {
			if silent = now.Sub(c.pingedAt); !several {
				limit = s.replyTimeout
			}
		}
		if silent >= limit {
			if pinged {
				return silence("the server stopped responding")
			}
			c.probe(now)
			silent = 0
		}
		next = min(next, limit-silent)
	}
	c.watchdog.Reset(next)
	return nil
}
