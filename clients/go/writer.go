package seriatim

import (
	"runtime"
	"time"
)

const (
	queueWaitMax = 5 * time.Second
	yieldsMax    = 8 // before one write
)

// A writer turns the queue of a connection into frames, many for each system call.
type writer struct {
	*conn
	out, body []byte
	now       time.Time
}

func (c *conn) writeRequests() {
	w := writer{conn: c}
	for w.fill() {
		if _, err := c.stream.Write(w.out); err != nil {
			// The reader may still get the server's reason, or the reply to a commit.
			c.socket.SetReadDeadline(time.Now().Add(100 * time.Millisecond))
			return
		}
		if w.out = w.out[:0]; cap(w.out) > 4*bufferBytes {
			w.out = nil
		}
	}
}

// fill waits for requests and encodes them. It returns false once the connection has failed.
func (w *writer) fill() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	for len(w.queue) == 0 && w.failure == nil {
		w.work.Wait()
	}
	for yields := 0; yields < yieldsMax && w.waking.Load() > 0; yields++ {
		// Other callers have their replies and are about to ask again. Their requests can share this write.
		w.mu.Unlock()
		runtime.Gosched()
		w.mu.Lock()
	}
	if w.failure != nil {
		return false
	}
	w.now = time.Now()
	taken := 0
	for taken < len(w.queue) && len(w.out) < bufferBytes {
		req := w.queue[taken]
		taken++
		if req.op == opBegin {
			taken += w.share(req, w.queue[taken:])
		}
		w.encode(req, 0)
		if next := req.chained; next != nil && w.server.features&featureChained != 0 {
			next.conn = w.conn
			w.encode(next, flagChained)
		}
	}
	left := copy(w.queue, w.queue[taken:])
	clear(w.queue[left:])
	w.queue = w.queue[:left]
	if !w.watching {
		w.watching = true
		w.watchdog.Reset(min(w.client.settings.replyTimeout, w.client.settings.silenceTimeout))
	}
	return true
}

// share attaches the later begins that equal head to its frame, and moves them to the front of later. It returns their number.
func (w *writer) share(head *request, later []*request) int {
	if head.alone || head.options.hasQueue {
		return 0
	}
	last, count, kept := head, 1, len(later)
	// From the back, so that the other requests stay in order.
	for i := len(later) - 1; i >= 0; i-- {
		req := later[i]
		if req.op == opBegin && !req.alone && req.options == head.options && uint32(count) < w.server.beginsMax {
			last.shared, last = req, req
			count++
		} else {
			kept--
			later[kept] = req
		}
	}
	return kept
}

func (w *writer) encode(head *request, flags byte) {
	count := 0
	for req := head; req != nil; req = req.shared {
		req.sentAt = w.now
		req.stage.Store(stageSent)
		count++
	}
	body := head.body
	if head.op == opBegin || head.op == opSnapshot {
		if head.before = w.client.session.known(); head.noBase {
			head.before.base = nil
		}
		base := head.before.base
		body = w.body[:0]
		if head.options.hasQueue && w.server.features&featureQueued != 0 {
			flags = flagQueued
			body = appendVarint(appendU64(body, head.options.queue), uint64(w.queueWait(head).Milliseconds()))
			if p := head.options.priority; p != nil && w.server.features&featurePriority != 0 {
				flags, body = flagQueued|flagPriority, p.append(body, w.now)
			}
		}
		if head.op == opBegin {
			body = appendBegin(body, &head.options, count, base)
		} else {
			body = appendBase(append(body, bit(base != nil, 1)), base)
		}
		w.body = body
	}
	w.lastID++
	w.pending[w.lastID] = head
	w.out = appendFrame(w.out, head.op, flags, w.lastID, body)
}

// queueWait ends well before the request or the transaction would time out.
func (w *writer) queueWait(req *request) time.Duration {
	wait := min(queueWaitMax, req.deadline.Sub(w.now)/2, w.client.settings.replyTimeout/2)
	if req.options.lifetime > 0 {
		wait = min(wait, req.options.lifetime/2)
	}
	return max(wait, 0)
}
