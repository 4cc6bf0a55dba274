package seriatim

import "time"

const closeWait = 250 * time.Millisecond

// An ending is an abort or an invalidation.
type ending struct {
	op      opcode
	pointer uint64
}

// A cleanup is an ending that nobody waits for. It is repeated until the server takes it, or the lifetime has passed.
type cleanup struct {
	ending
	life lifetime
}

// cleanUp sends a cleanup, now or on the next connection.
func (c *Client) cleanUp(job cleanup) { c.sendCleanup(c.conn.Load(), job) }

func (c *Client) sendCleanup(over *conn, job cleanup) {
	if over.submit(&request{op: job.op, body: appendU64(nil, job.pointer), cleanup: &job}) != nil {
		c.postpone(job)
	}
}

// postpone leaves a cleanup to the keeper.
func (c *Client) postpone(job cleanup) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.postponed[job.ending] = job.life
	c.wake()
}

func (c *Client) hasPostponed() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return len(c.postponed) > 0
}

// hasUsefulCleanup reports whether one is worth connecting for. The others wait for a call to connect. The caller holds mu.
func (c *Client) hasUsefulCleanup() bool {
	for _, life := range c.postponed {
		if !life.expired() {
			return true
		}
	}
	return false
}

func (c *Client) resendCleanups(over *conn) {
	c.mu.Lock()
	jobs := c.postponed
	c.postponed = map[ending]lifetime{}
	c.mu.Unlock()
	for end, life := range jobs {
		c.sendCleanup(over, cleanup{end, life})
	}
}

// mayPass reports whether an ending that failed with err could succeed later.
func mayPass(err error) bool {
	if refusal, ok := err.(*ServerError); ok {
		return refusal.retryable() || refusal.report != ""
	}
	return err != nil
}

// flushCleanups pings twice at most: for the replies to abandoned begins, and then to know that their aborts were read.
func (c *Client) flushCleanups() {
	current, until := c.conn.Load(), time.Now().Add(closeWait)
	if current == nil {
		return
	}
	current.spares.close()
	c.resendCleanups(current)
	for round := 0; round < 2 && current.hasLooseEnds(); round++ {
		if !current.ping(until) {
			return
		}
	}
}

// ping reports whether a ping has ended in time. After its reply, the server has read all earlier requests.
func (c *conn) ping(until time.Time) bool {
	ping := &request{op: opPing, wakeUp: make(chan struct{})}
	return c.submit(ping) == nil && c.client.wait(c.client.life, ping.wakeUp, until)
}
