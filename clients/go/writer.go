package seriatim

import "time"

const (
	queueWaitMax = 5 * time.Second
	// writeSeats is the number of callers whose requests are written without waiting for others. The server then works on
	// these requests while the other callers run.
	writeSeats = 224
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
			w.out, w.body = nil, nil
		}
	}
}

// fill waits for requests and encodes them. It returns false once the connection has failed.
func (w *writer) fill() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	for !w.isWriteDue() && w.failure == nil {
		w.work.Wait()
	}
	if w.failure != nil {
		return false
	}
	w.now = time.Now()
	taken := 0
	for ; taken < len(w.queue.requests) && len(w.out) < bufferBytes; taken++ {
		req := w.queue.requests[taken]
		w.encode(req, 0)
		if req.chains {
			req.spares = sparesFor(req)
			w.encode(req.spares, flagChained)
		}
	}
	w.queue.removeFirst(taken)
	if !w.watching {
		w.watching = true
		w.watchdog.Reset(min(w.client.settings.replyTimeout, w.client.settings.silenceTimeout))
	}
	return true
}

// sparesFor returns the begin that gives each caller of these commits its next transaction.
func sparesFor(commits *request) *request {
	begin := &request{op: opBegin, options: commits.options, conn: commits.conn, wakeUp: make(chan struct{})}
	begin.seats, begin.callers = append(begin.firstSeat[:0], commits.seats...), commits.callers
	return begin
}

func (w *writer) encode(req *request, flags byte) {
	req.sentAt = w.now
	for i := range req.seats {
		if seat := &req.seats[i]; seat.state != seatWithdrawn {
			seat.place = req.count
			req.count++
		} else {
			seat.place = notSent
		}
	}
	body := req.body
	if req.op == opBegin || req.op == opSnapshot {
		flags |= w.encodeWithBase(req)
		body = w.body
	} else if int(req.count) < len(req.seats) {
		w.encodeRemainingItems(req)
		body = w.body
	} else if req.wantsSpare {
		w.spares.due.Add(1)
		w.body = append(req.spareOptions.appendBegin(w.body[:0]), body...)
		flags, body = flagChained, w.body
	}
	w.lastID++
	w.pending[w.lastID] = req
	w.out = appendFrame(w.out, req.op, flags, w.lastID, body)
}

// encodeWithBase puts a begin or a snapshot request into w.body, and returns the flags that its frame needs.
func (w *writer) encodeWithBase(req *request) (flags byte) {
	if req.before = w.client.session.known(); req.noBase {
		req.before.base = nil
	}
	base, body := req.before.base, w.body[:0]
	p := req.options.priority
	if req.options.hasQueue {
		flags = flagQueued
		body = appendVarint(appendU64(body, req.options.queue), uint64(w.queueWait(req).Milliseconds()))
		if p != nil {
			flags, body = flagQueued|flagPriority, p.append(body, w.now)
			if p.hasReads() {
				flags, body = flags|flagReads, p.appendReads(body)
			}
		}
	}
	if req.op == opBegin {
		flags |= bit(w.client.stores.hasNamed.Load(), flagRegistered)
		w.body = appendBegin(body, &req.options, int(req.count), base)
	} else {
		w.body = appendBase(append(body, bit(base != nil, 1)), base)
	}
	return flags
}

// encodeRemainingItems puts the commits that were not withdrawn into w.body.
func (w *writer) encodeRemainingItems(req *request) {
	w.body = w.body[:0]
	for i, seat := range req.seats {
		if seat.state != seatWithdrawn {
			w.body = append(w.body, req.item(i)...)
		}
	}
}

// queueWait ends well before the request or the transaction would time out.
func (w *writer) queueWait(req *request) time.Duration {
	wait := min(queueWaitMax, w.client.clock.until(req.deadline)/2, w.client.settings.replyTimeout/2)
	if req.options.lifetime > 0 {
		wait = min(wait, req.options.lifetime/2)
	}
	return max(wait, 0)
}
