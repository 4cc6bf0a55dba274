package seriatim

import (
	"sync/atomic"
	"time"
)

// missingServerWait is how long Connect tries while nothing listens, unless it was given a deadline or a timeout.
const missingServerWait = time.Second

// A search is what the callers without a connection wait for. It ends with a connection, or with an error for them all.
type search struct {
	callers atomic.Int64
	done    chan struct{}
	conn    *conn
	err     error
}

func newSearch() *search { return &search{done: make(chan struct{})} }

// A keeper is the one goroutine that connects. So there is one turn at a time and one backoff, however many callers wait, and a
// caller that gives up ends no turn and no lookup.
type keeper struct {
	*Client
	expected  *SequencerID
	giveUpAt  time.Time // see missingServerWait; zero if the client is patient
	pauses    backoff
	nextRound time.Time // zero while this round has turns left
	judged    bool      // this round has failed the callers
}

func (k *keeper) run() {
	for k.nextRound = time.Now(); k.life.Err() == nil; {
		if k.needsConnection() {
			k.step()
		} else {
			k.wait(k.life, k.wakeUp, time.Now().Add(time.Hour))
		}
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	k.search.err = errClientClosed // It stays, for all later callers.
	close(k.search.done)
}

// wake makes the keeper look again. Call it after the change that it is to see.
func (c *Client) wake() { hint(c.wakeUp) }

// hint fills a channel of capacity 1, unless it is full.
func hint(to chan<- struct{}) {
	select {
	case to <- struct{}{}:
	default:
	}
}

func (k *keeper) needsConnection() bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.search.callers.Load() > 0 || k.openTxs.exist() || k.hasUsefulCleanup()
}

// step takes one turn, or waits for the next round or a lookup.
func (k *keeper) step() {
	if !k.nextRound.IsZero() && time.Until(k.nextRound) <= 0 {
		k.route.beginRound()
		k.nextRound, k.judged = time.Time{}, false
	}
	for _, name := range k.route.beginLookups() {
		k.lookUp(name)
	}
	if t, ok := k.route.beginTurn(); ok {
		k.nextRound = time.Time{}
		k.take(t)
		return
	}
	if k.nextRound.IsZero() {
		k.nextRound = time.Now().Add(k.pauses.next())
	}
	if err := k.route.verdict(!k.giveUpAt.IsZero() && time.Until(k.giveUpAt) <= 0); err != nil && !k.judged {
		k.judged = true
		k.endSearch(nil, err)
	}
	k.wait(k.life, k.wakeUp, k.nextRound)
}

func (k *keeper) lookUp(name *target) {
	k.spawn(func() {
		answer, err := k.settings.lookUp(k.life, name.host)
		k.route.endLookup(name, answer, err)
		k.wake()
	})
}

// take returns once the attempt has failed, or its connection is lost.
func (k *keeper) take(t turn) {
	opened, why := k.open(t, k.expected)
	served := false
	if why == nil {
		sequencer := opened.server.sequencer
		k.expected = &sequencer // Another sequencer would lack this one's decisions.
		k.route.connected(t)
		k.serve(opened)
		why, served = opened.why, opened.served.Load()
	}
	if k.route.endTurn(t, why, served) {
		k.wait(k.life, nil, time.Now().Add(k.pauses.next()))
	}
	if served {
		k.pauses, k.nextRound = 0, time.Now()
	}
}

// serve gives a connection to the callers, and returns once it has failed. Meanwhile it repeats the cleanups that were denied,
// and runs the heartbeat.
func (k *keeper) serve(opened *conn) {
	k.boot.Store(opened.server.boot)
	if k.openTxs.exist() { // A follower redirects this, and only the leader's grace period counts.
		opened.submit(&request{op: opStatus, body: appendU64(nil, 0)})
	}
	k.resendCleanups(opened)
	k.endSearch(opened, nil)
	k.spawn(opened.writeRequests)
	k.spawn(opened.readReplies)

	var pauses backoff
	var resend <-chan time.Time
	heartbeat := time.NewTimer(k.settings.silenceTimeout)
	defer heartbeat.Stop()
	for {
		select {
		case <-heartbeat.C:
			heartbeat.Reset(opened.heartbeat(time.Now()))
		case <-k.wakeUp:
			if resend == nil && k.hasPostponed() {
				resend = time.After(pauses.next())
			}
		case <-resend:
			resend = nil
			k.resendCleanups(opened)
		case <-k.life.Done():
			opened.fail(errClientClosed)
			return
		case <-opened.failed:
			return
		}
	}
}

func (k *keeper) endSearch(opened *conn, err error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if opened != nil {
		k.conn.Store(opened)
	}
	k.search.conn, k.search.err = opened, err
	close(k.search.done)
	k.search = newSearch()
}

// connection returns a working connection, or else the search to wait for.
func (c *Client) connection() (*conn, *search) {
	if current := c.conn.Load(); current != nil && !current.broken.Load() {
		return current, nil
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if current := c.conn.Load(); current != nil && !current.broken.Load() {
		return current, nil
	}
	return nil, c.search
}

// spawn is called by Connect and the keeper only, so no goroutine starts after Close has seen them all end.
func (c *Client) spawn(f func()) { c.goroutines.Go(f) }
