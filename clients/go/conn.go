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
	opened  time.Time
	heardAt atomic.Int64 // when the last bytes arrived, since opened
	broken  atomic.Bool
	failed  chan struct{} // closed after broken and why are set
	why     error
	served  atomic.Bool  // it has brought a reply to something other than a ping
	waking  atomic.Int64 // the callers whose requests have finished, and who have not run since
	spares  sparePool    // of a table server

	mu       sync.Mutex
	work     sync.Cond // wakes the writer
	failure  error
	queue    []*request
	pending  map[uint64]*request // sent and unanswered, also if abandoned
	lastID   uint64
	watchdog *time.Timer
	watching bool
	pingedAt time.Time
}

func newConn(client *Client, address string, socket, stream net.Conn) *conn {
	c := &conn{client: client, address: address, socket: socket, stream: stream, opened: time.Now(), failed: make(chan struct{})}
	c.frames, c.work.L, c.pending, c.lastID = newFrameReader(c), &c.mu, map[uint64]*request{}, 1
	c.spares.conn = c
	c.watchdog = time.AfterFunc(time.Hour, c.watch)
	c.watchdog.Stop()
	return c
}

// submit queues a request. After an error it was not sent.
func (c *conn) submit(req *request) error {
	if limit := c.server.bodyBytesMax; uint64(len(req.body)) > uint64(limit) {
		kind := ErrInvalidArgument
		if req.op == opCommit || req.op == opRecord {
			kind = ErrCommitRefused
		}
		return errorf(kind, "the request has %d bytes; the limit is %d", len(req.body), limit)
	}
	req.conn = c
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.failure != nil {
		return c.failure
	}
	c.queue = append(c.queue, req)
	c.work.Signal()
	return nil
}

// withdraw removes a request that has not been sent, so that a server that does not read cannot make the queue grow.
func (c *conn) withdraw(req *request) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	i := slices.Index(c.queue, req)
	if i >= 0 {
		c.queue = slices.Delete(c.queue, i, i+1)
	} else if req.stage.Load() == stageWaiting {
		// The connection has failed, and is about to finish the request.
		return req.stage.CompareAndSwap(stageWaiting, stageAbandoned)
	}
	return i >= 0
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
	requests := c.queue
	for _, req := range c.pending {
		for ; req != nil; req = req.shared {
			requests = append(requests, req)
		}
	}
	c.queue, c.pending = nil, nil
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
	c.heardAt.Store(int64(time.Since(c.opened)))
	return n, err
}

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

// deliver finishes the requests that a reply answers. An error ends the connection.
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
	case req == nil: // late or repeated
	case reply.op != req.op+opReply:
		finishAll(req, errorf(ErrProtocol, "op %#x answers a request with op %#x", reply.op, req.op))
	case req.op == opBegin:
		c.deliverBegin(req, &d)
	case req.op == opSnapshot:
		var err error
		req.view, err = c.client.session.readView(&d, req.before)
		req.finish(err)
	default:
		req.reply = append(req.short[:0], reply.body...)
		req.finish(nil)
	}
	return nil
}

func (c *conn) deliverBegin(head *request, d *decoder) {
	var count uint64
	for req := head; req != nil; req = req.shared {
		count++
	}
	pointer, v, err := c.client.session.readBegin(d, count, head.before)
	for req := head; req != nil; req = req.shared {
		req.pointer, req.view = pointer, v
		pointer++
	}
	finishAll(head, err)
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
	finishAll(req, refusal)
	return err
}

func finishAll(req *request, err error) {
	for ; req != nil; req = req.shared {
		req.finish(err)
	}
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
		for ; req != nil; req = req.shared {
			if req.cleanup != nil || req.op == opBegin && req.stage.Load() == stageAbandoned {
				return true
			}
		}
	}
	return slices.ContainsFunc(c.queue, func(req *request) bool { return req.cleanup != nil })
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
		heard := c.opened.Add(time.Duration(c.heardAt.Load()))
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
			c.queue, c.pingedAt, silent = append(c.queue, &request{question: question{op: opPing}}), now, 0
			c.work.Signal()
		}
		next = min(next, limit-silent)
	}
	c.watchdog.Reset(next)
	return nil
}
