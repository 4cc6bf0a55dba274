package seriatim

import "slices"

// sharedBytesMax bounds the body of a frame with several commits. Under overload, the server denies larger frames first, so
// sharing a larger one would put a small commit at a disadvantage.
const sharedBytesMax = 4 << 10

// A sendQueue holds the requests that wait for the writer, and decides which callers share one. It is guarded by conn.mu.
type sendQueue struct {
	requests []*request // oldest first
	open     []*request // those that take further callers: at most one for each kind of begin or commit
	newSeats int        // those that were taken since the writer has last emptied the queue

	// The seats of the last write. A shared request starts with space for as many, because growing it step by step would leave
	// more garbage than its final size.
	writtenSeats int
}

// mayShare reports whether the protocol lets the question travel with others.
func (q *question) mayShare() bool {
	return !q.alone && (q.op == opCommit || q.op == opBegin && !q.options.hasQueue)
}

// seat adds a caller to an open request that has space for its question, or else to a new one. A caller that brings a
// request from the pool gets that.
func (s *sendQueue) seat(q *question, server *welcome, pooled *request) ticket {
	bytesMax := min(sharedBytesMax, server.bodyBytesMax)
	shares := pooled == nil && q.mayShare() && len(q.body) < int(bytesMax)
	var req *request
	if shares {
		req = s.openFor(q, bytesMax, server.beginsMax)
	}
	if req != nil {
		if len(req.seats) == 1 {
			s.reserveSeats(req)
		}
		req.body = append(req.body, q.body...)
	} else {
		if req = pooled; req == nil {
			req = &request{wakeUp: make(chan struct{})}
		}
		req.question = *q
		req.body = slices.Clip(q.body) // The call keeps its body for the next attempt, so the next item must make a copy.
		req.seats = req.firstSeat[:0]
		if s.requests = append(s.requests, req); shares {
			s.open = append(s.open, req)
		}
	}
	req.seats = append(req.seats, seat{itemEnd: uint32(len(req.body))})
	req.callers++
	s.newSeats++
	return ticket{req, len(req.seats) - 1}
}

// reserveSeats prepares a request with one seat for further callers.
func (s *sendQueue) reserveSeats(req *request) {
	seats := min(s.writtenSeats, writeSeats)
	req.body = slices.Grow(req.body, min(seats*len(req.body), sharedBytesMax-len(req.body)))
	req.seats = slices.Grow(req.seats, seats)
}

// openFor returns the request that the question can join, or nil. It closes a request that is full.
func (s *sendQueue) openFor(q *question, bytesMax, beginsMax uint32) *request {
	for _, req := range s.open {
		if req.op != q.op || req.chains != q.chains || req.noBase != q.noBase || req.options != q.options {
			continue
		}
		begins := q.op == opBegin || q.chains
		if len(req.body)+len(q.body) <= int(bytesMax) && (!begins || uint32(len(req.seats)) < beginsMax) {
			return req
		}
		s.close(req)
		break
	}
	return nil
}

// close keeps further callers out of a request.
func (s *sendQueue) close(req *request) { s.open = without(s.open, req) }

func (s *sendQueue) remove(req *request) {
	s.close(req)
	s.requests = without(s.requests, req)
}

// removeFirst removes the requests that the writer has encoded.
func (s *sendQueue) removeFirst(count int) {
	if count == len(s.requests) {
		s.writtenSeats, s.newSeats = s.newSeats, 0
	}
	left := copy(s.requests, s.requests[count:])
	clear(s.requests[left:])
	s.requests = s.requests[:left]
	s.open = slices.DeleteFunc(s.open, func(req *request) bool { return !req.sentAt.IsZero() })
}

func without(requests []*request, req *request) []*request {
	if i := slices.Index(requests, req); i >= 0 {
		return slices.Delete(requests, i, i+1)
	}
	return requests
}
