package seriatim

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"time"
)

const (
	reservedMax = 4096
	failuresMin = 3 // failed attempts before one may reserve
)

// A priority is what a queued attempt of Run asks for. It never changes, because the writer may still read it.
type priority struct {
	since    time.Time // when the run first queued
	lease    time.Duration
	reserved []uint64
}

func (p *priority) append(body []byte, now time.Time) []byte {
	for _, span := range []time.Duration{now.Sub(p.since), p.lease} {
		body = appendVarint(body, uint64(min(max(span.Milliseconds(), 0), math.MaxUint32)))
	}
	body = appendVarint(body, uint64(len(p.reserved)))
	for _, id := range p.reserved {
		body = appendU64(body, id)
	}
	return body
}

// A contender chooses the priority of each queued attempt of one run.
type contender struct {
	next     *priority
	begun    time.Time
	failures int
	lost     []uint64 // the IDs of all its conflicts, which are reserved first in case the change set is too large
}

// begin starts a queued attempt, and asks again for as long as the server says that it is still queued.
func (c *contender) begin(ctx context.Context, client *Client, chain *Chain, o beginOptions) (*Tx, error) {
	if c.next == nil {
		c.next = &priority{since: time.Now()}
	}
	var toldAt time.Time
	for o.priority = c.next; ; toldAt = time.Now() {
		tx, err := client.beginIn(ctx, chain, &o)
		if refusal, ok := err.(*ServerError); ok && refusal.Code == codeStillQueued {
			continue
		}
		// Each wait takes half of the time that is left, so a healthy server has answered just before the deadline.
		if c.begun = time.Now(); ctx.Err() != nil && errors.Is(err, ErrUnavailable) && c.begun.Sub(toldAt) < time.Second {
			why := interruptionOf(ctx)
			err = &failure{message: fmt.Sprintf("the deadline passed in the queue of change ID %016x%s", o.queue, why.note()), cause: why}
		}
		return tx, err
	}
}

// failed makes the next attempt reserve its keys if the queue did not help: the winner is outside it, or the lease was too short.
func (c *contender) failed(tx *Tx, lost uint64, hasLost, wasQueued bool) {
	c.failures++
	if hasLost && !slices.Contains(c.lost, lost) {
		c.lost = append(c.lost, lost)
	}
	if c.next == nil {
		return
	}
	hadReserved := len(c.next.reserved) > 0
	if c.next = (&priority{since: c.next.since}); !hasLost || !wasQueued || hadReserved || c.failures < failuresMin {
		return
	}
	reserved := slices.Clone(c.lost)
	tx.mu.Lock()
	defer tx.mu.Unlock()
	for _, change := range tx.changes.all {
		own, adds := change.lists()
		if own&(useWrite|useRead) != 0 {
			reserved = append(reserved, change.id)
		}
		if adds&useRead != 0 {
			reserved = append(reserved, addsID(change.id))
		}
	}
	c.next.lease, c.next.reserved = 2*time.Since(c.begun), reserved[:min(len(reserved), reservedMax)]
}
