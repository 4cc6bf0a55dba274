package seriatim

import (
	"context"
	"time"
)

// alarmLead is how long before its deadline the alarm may ring for a request. It spaces out the alarm's searches.
const alarmLead = 100 * time.Millisecond

// alarmHorizon is the least time to a deadline that the alarm watches. Nearer deadlines would make it search again and again.
const alarmHorizon = 2 * alarmLead

// An alarm is the one timer for the deadlines of a connection's callers. Nearly all replies come long before the deadline, and
// deadlines mostly rise, so a call seldom touches the timer. When a deadline of a request is near, the alarm wakes all its callers,
// and each waits on with a timer of its own. A caller whose deadline is near from the start has its own timer at once.
//
// The alarm is guarded by conn.mu. It rings only for requests in the queue or the pending map, so never for one that is being
// finished. That one wakes its callers without waiting for the server.
type alarm struct {
	timer *time.Timer
	clock *clock
	at    instant // no watched request has an earlier deadline; zero if the timer is not set
}

// watch makes the alarm ring by this deadline.
func (a *alarm) watch(deadline instant) {
	if a.at == 0 || deadline < a.at {
		a.at = deadline
		a.timer.Reset(a.clock.until(deadline))
	}
}

// ringAlarm runs on the alarm's timer.
func (c *conn) ringAlarm() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.alarm.at = 0
	soon := c.client.clock.now().add(alarmLead)
	check := func(req *request) {
		switch {
		case req.deadline == 0 || req.lateWakeUp != nil:
		case req.deadline > soon:
			c.alarm.watch(req.deadline)
		default:
			c.queue.close(req)
			req.lateWakeUp = make(chan struct{})
			close(req.wakeUp)
		}
	}
	for _, req := range c.queue.requests {
		check(req)
	}
	for _, req := range c.pending {
		check(req)
	}
}

// await reports whether a request has finished before the caller's deadline and the end of its context.
func (r *request) await(ctx context.Context, deadline instant, hasAlarm bool) bool {
	if !hasAlarm {
		if !r.conn.client.waitUntil(ctx, r.wakeUp, deadline) {
			return false
		}
	} else if ended := ctx.Done(); ended == nil {
		<-r.wakeUp // This costs much less than a select.
	} else {
		select {
		case <-r.wakeUp:
		case <-ended:
			return false
		}
	}
	return r.isFinished.Load() || r.conn.client.waitUntil(ctx, r.lateWakeUp, deadline)
}

// awaitFinish is for a caller that wanted to give up when the request was being finished. The wake-up is then imminent. It must not be
// left for the next user of a recycled request.
func (r *request) awaitFinish() {
	if r.lateWakeUp != nil {
		<-r.lateWakeUp
	} else {
		<-r.wakeUp
	}
}
