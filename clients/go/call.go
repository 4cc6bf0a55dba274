package seriatim

import (
	"context"
	"errors"
	"math/rand/v2"
	"time"
)

// contextLag bounds the wait for a context whose deadline has passed to say why.
const contextLag = 100 * time.Millisecond

// A call is the attempts of one public method, under one deadline.
type call struct {
	client   *Client
	ctx      context.Context
	started  instant
	deadline instant
	pauses   backoff
	conn     *conn  // of the previous attempt
	last     error  // why that failed
	advice   advice // of the table server, if it has failed that attempt
	searched bool   // it has had to wait for a connection
	isNew    bool   // it has just started, so the first attempt need not read the clock again
}

func (c *Client) newCall(ctx context.Context) call {
	var started call
	started.start(ctx, c)
	return started
}

// start is newCall without a copy, for the frequent calls. The stack of a caller leaves the processor's cache while many other
// callers run, so each further byte of it costs time after every wake-up.
func (c *call) start(ctx context.Context, client *Client) { c.startAt(ctx, client, client.clock.now()) }

// startAt is for a caller that has just read the clock.
func (c *call) startAt(ctx context.Context, client *Client, now instant) {
	c.client, c.ctx, c.started, c.isNew = client, ctx, now, true
	if deadline, ok := ctx.Deadline(); ok {
		c.deadline = client.clock.instantOf(deadline)
	} else {
		c.deadline = now.add(client.settings.timeout)
	}
}

// timeLeft is for an attempt that is about to begin.
func (c *call) timeLeft() time.Duration {
	if c.isNew {
		c.isNew = false
		return c.deadline.since(c.started)
	}
	return c.client.clock.until(c.deadline)
}

// ask returns the reply to a request that is safe to repeat.
func (c *Client) ask(ctx context.Context, op opcode, body []byte) (decoder, error) {
	call := c.newCall(ctx)
	return call.ask(op, body)
}

func (c *call) ask(op opcode, body []byte) (decoder, error) {
	for {
		req, err := c.attempt(&question{op: op, body: body})
		if err == nil {
			return decoder{rest: req.reply}, nil
		}
		if err = c.retry(err); err != nil {
			return decoder{}, err
		}
	}
}

// withSnapshot returns a begin or a snapshot request that has succeeded.
func (c *call) withSnapshot(q *question) (ticket, error) {
	for {
		req, err := c.attempt(q)
		if err == nil {
			return req, nil
		}
		q.alone = true // A limit that refuses several may still admit one.
		if err != errMismatch {
			if err = c.retry(err); err != nil {
				return ticket{}, err
			}
			continue
		}
		// A later snapshot would not be this transaction's.
		if q.op == opBegin {
			if _, err = c.end(opAbort, req.pointer(), req.origin.life); err != nil {
				return ticket{}, err
			}
		}
		if q.noBase {
			return ticket{}, errorf(ErrProtocol, "a full snapshot does not match its digest")
		}
		q.noBase = true
	}
}

// end aborts or invalidates a transaction. If the server cannot take that now, the client repeats it in the background.
func (c *call) end(op opcode, pointer uint64, life lifetime) (decoder, error) {
	d, err := c.ask(op, appendU64(nil, pointer))
	if mayPass(err) {
		c.client.cleanUp(cleanup{ending{op, pointer}, life})
	}
	return d, err
}

// attempt sends a request once, and waits for it. The ticket is zero if the request reached no connection, or was withdrawn.
func (c *call) attempt(q *question) (ticket, error) {
	c.advice = advice{}
	timeLeft := c.timeLeft()
	if c.ctx.Err() != nil || timeLeft <= 0 {
		return ticket{}, c.stopped()
	}
	conn, search := c.client.connection()
	if search != nil {
		if err := c.await(search); err != nil {
			return ticket{}, err
		}
		conn = search.conn
	}
	c.conn = conn
	hasAlarm := search == nil && timeLeft >= alarmHorizon // The search has taken some of the time.
	t, err := conn.submitCall(q, c.deadline, hasAlarm)
	if err != nil {
		return ticket{}, err
	}
	if !t.await(c.ctx, c.deadline, hasAlarm) {
		switch t.giveUp() {
		case seatWithdrawn:
			return ticket{}, c.stopped()
		case seatAbandoned:
			return t, c.stopped()
		}
		t.awaitFinish()
	}
	conn.noteAwake()
	return t, t.err
}

func (c *call) await(s *search) error {
	c.searched = true
	s.callers.Add(1)
	defer s.callers.Add(-1)
	c.client.wake()
	if !c.client.waitUntil(c.ctx, s.done, c.deadline) {
		return c.stopped()
	}
	return s.err
}

// retry pauses and returns nil if the request should be repeated after err. Otherwise it returns the error of the call.
func (c *call) retry(err error) error {
	if !isTransient(err) {
		return err
	}
	c.last = err
	if c.conn.broken.Load() && !c.conn.served.Load() {
		return nil // The keeper's backoff goes on.
	}
	until := c.client.clock.now().add(max(c.pauses.next(), c.advice.pause))
	if c.client.waitUntil(c.ctx, c.client.life.Done(), min(until, c.deadline)) {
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
	if _, ok := c.ctx.Deadline(); ok && c.ctx.Done() != nil {
		c.client.waitFor(c.ctx, nil, contextLag) // The call's timer can fire before the context's.
	}
	why := interruptionOf(c.ctx)
	if why.err == context.Canceled {
		return &failure{message: "the call was cancelled" + why.note(), cause: why}
	}
	message := "no reply before the deadline" + why.note()
	if c.last != nil {
		message += "; the last failure: " + describe(c.last)
	}
	if c.searched {
		report, refusal := c.client.route.explain()
		if message += "; " + report; refusal != nil {
			return &failure{message: message, cause: errors.Join(refusal, why)}
		}
	}
	return errorf(ErrUnavailable, "%s", message).causedBy(why)
}

// backoff is the number of pauses so far. They are random, up to a limit that doubles from 2 ms to 250 ms.
type backoff int

func (b *backoff) next() time.Duration {
	longest := min(time.Millisecond<<min(*b+1, 8), 250*time.Millisecond)
	*b++
	return rand.N(longest)
}

// wait reports whether done was ready before the deadline and the end of the context.
func (c *Client) wait(ctx context.Context, done <-chan struct{}, deadline time.Time) bool {
	return c.waitFor(ctx, done, time.Until(deadline))
}

// waitUntil is wait for the deadline of a call.
func (c *Client) waitUntil(ctx context.Context, done <-chan struct{}, deadline instant) bool {
	return c.waitFor(ctx, done, c.clock.until(deadline))
}

func (c *Client) waitFor(ctx context.Context, done <-chan struct{}, limit time.Duration) (ok bool) {
	timer, _ := c.timers.Get().(*time.Timer)
	if timer == nil {
		timer = time.NewTimer(limit)
	} else {
		timer.Reset(limit)
	}
	select {
	case <-done:
		ok = true
	case <-ctx.Done():
	case <-timer.C:
	}
	timer.Stop()
	c.timers.Put(timer)
	return ok
}

// stopped returns the error for a context that has ended between two requests. last is the failure of the first, or nil.
func (c *Client) stopped(ctx context.Context, last error) error {
	return (&call{client: c, ctx: ctx, last: last}).stopped()
}
