package seriatim

import (
	"context"
	"math/rand"
	"sync"
	"time"
)

// missingServerWait is how long Connect tries while nothing listens, unless it was given a deadline or a timeout.
const missingServerWait = time.Second

// A call is the attempts of one public method, under one deadline.
type call struct {
	client          *Client
	ctx             context.Context
	start, deadline time.Time
	impatient       bool // see missingServerWait
	pauses          backoff
	last            error // why the previous attempt failed
}

func (c *Client) newCall(ctx context.Context) call {
	start := time.Now()
	deadline, ok := ctx.Deadline()
	if !ok {
		deadline = start.Add(c.settings.timeout)
	}
	return call{client: c, ctx: ctx, start: start, deadline: deadline}
}

// ask returns the reply to a request that is safe to repeat.
func (c *Client) ask(ctx context.Context, op opcode, body []byte) (decoder, error) {
	call := c.newCall(ctx)
	return call.ask(op, body)
}

func (c *call) ask(op opcode, body []byte) (decoder, error) {
	for {
		req, err := c.attempt(question{op: op, body: body})
		if err == nil {
			return decoder{rest: req.reply}, nil
		}
		if err = c.retry(err); err != nil {
			return decoder{}, err
		}
	}
}

// withSnapshot returns a begin or a snapshot request that has succeeded.
func (c *call) withSnapshot(op opcode, options beginOptions) (*request, error) {
	q := question{op: op, options: options}
	for {
		req, err := c.attempt(q)
		if err == nil {
			return req, nil
		}
		q.alone = true // A limit that refuses several may still admit one.
		if err != errMismatch {
			if err = c.retry(err); err != nil {
				return nil, err
			}
			continue
		}
		// A later snapshot would not be this transaction's.
		if op == opBegin {
			if _, err = c.end(opAbort, req.pointer); err != nil {
				return nil, err
			}
		}
		if q.noBase {
			return nil, errorf(ErrProtocol, "a full snapshot does not match its digest")
		}
		q.noBase = true
	}
}

// end aborts or invalidates a transaction. If it cannot wait for the reply, the client sends the request in the background.
func (c *call) end(op opcode, pointer uint64) (decoder, error) {
	body := appendU64(nil, pointer)
	d, err := c.ask(op, body)
	if _, refused := err.(*ServerError); err != nil && !refused {
		c.client.cleanUp(question{op: op, body: body})
	}
	return d, err
}

// attempt sends a request once, and waits for it. The request is nil if it reached no connection.
func (c *call) attempt(q question) (*request, error) {
	if c.ctx.Err() != nil || time.Until(c.deadline) <= 0 {
		return nil, c.stopped()
	}
	conn, dial, err := c.client.connecting()
	if dial != nil {
		if !wait(c.ctx, dial.done, c.deadline) {
			return nil, c.stopped()
		}
		conn, err = dial.conn, dial.err
	}
	if err != nil {
		return nil, err
	}
	req := &request{question: q, deadline: c.deadline, awaited: true, done: make(chan struct{})}
	if err := conn.submit(req); err != nil {
		return nil, err
	}
	if !wait(c.ctx, req.done, c.deadline) && req.abandon() {
		return req, c.stopped()
	}
	conn.waking.Add(-1)
	return req, req.err
}

// retry pauses and returns nil if the request should be repeated after err. Otherwise it returns the error of the call.
func (c *call) retry(err error) error {
	if !isTransient(err) {
		return err
	}
	// Two members that name each other must not make the client spin.
	redirected := leaderIn(err) != "" && leaderIn(c.last) == ""
	c.last = err
	if redirected {
		return nil
	}
	if c.impatient && time.Since(c.start) >= missingServerWait && c.client.route.allMissing() {
		return errorf(ErrUnavailable, "%v; to wait for a server that is starting, give the context a deadline", err)
	}
	until := time.Now().Add(c.pauses.next())
	if until.After(c.deadline) {
		until = c.deadline
	}
	if wait(c.ctx, c.client.life.Done(), until) {
		return errClientClosed
	}
	return nil
}

func isTransient(err error) bool {
	switch err := err.(type) {
	case *setback:
		return true
	case *ServerError:
		return err.transient()
	}
	return false
}

// stopped returns the error of a call that was cancelled or has reached its deadline.
func (c *call) stopped() error {
	if c.ctx.Err() == context.Canceled {
		return &failure{message: "the call was cancelled", cause: context.Canceled}
	}
	before := ""
	if c.last != nil {
		before = "; the last failure: " + describe(c.last)
	}
	return errorf(ErrUnavailable, "no reply before the deadline%s", before).causedBy(context.DeadlineExceeded)
}

// backoff is the number of pauses so far. They are random, up to a limit that doubles from 2 ms to 250 ms.
type backoff int

func (b *backoff) next() time.Duration {
	longest := min(2*time.Millisecond<<min(*b, 7), 250*time.Millisecond)
	*b++
	return time.Duration(rand.Int63n(int64(longest)))
}

var timers sync.Pool

// wait reports whether done was closed before the deadline and the end of the context.
func wait(ctx context.Context, done <-chan struct{}, deadline time.Time) (ok bool) {
	timer, _ := timers.Get().(*time.Timer)
	if timer == nil {
		timer = time.NewTimer(time.Until(deadline))
	} else {
		timer.Reset(time.Until(deadline))
	}
	select {
	case <-done:
		ok = true
	case <-ctx.Done():
	case <-timer.C:
	}
	// Before Go 1.23, a timer that has fired may still deliver its tick.
	if timer.Stop() {
		timers.Put(timer)
	}
	return ok
}
