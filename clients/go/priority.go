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
	since         time.Time // when the run first queued
	lease         time.Duration
	reserved      []uint64
	reservedReads int  // how many IDs at the end of reserved the transaction only reads
	isReader      bool // the transaction only reads the queue's ID
}

func (p *priority) hasReads() bool { return p.isReader || p.reservedReads > 0 }

// appendReads appends the fields of flagReads, without ranges.
func (p *priority) appendReads(body []byte) []byte {
	return append(appendVarint(append(body, bit(p.isReader, 1)), uint64(p.reservedReads)), 0)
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

// failed chooses the priority of the next attempt. That attempt reserves its keys if the queue did not help: the winner is outside
// it, or the lease was too short.
func (c *contender) failed(tx *Tx, lost uint64, hasLost, wasQueued, queuesForLost bool) {
	c.failures++
	last := c.next
	if last != nil {
		c.next = &priority{since: last.since}
	}
	if !hasLost {
		return
	}
	if last == nil {
		c.next = &priority{since: time.Now()}
	}
	if !slices.Contains(c.lost, lost) {
		c.lost = append(c.lost, lost)
	}
	tx.mu.Lock()
	defer tx.mu.Unlock()
	c.next.isReader = queuesForLost && tx.changes.onlyReads(lost)
	if wasQueued && len(last.reserved) == 0 && c.failures >= failuresMin {
		c.next.lease = 2 * time.Since(c.begun)
		c.next.reserve(c.lost, &tx.changes)
	}
}

// reserve reserves the IDs of these conflicts, and as many other IDs of the change set as fit.
func (p *priority) reserve(lost []uint64, changes *changeSet) {
	checked, isChanged := slices.Clone(lost), map[uint64]bool{}
	note := func(id uint64, lists use) {
		if lists&(useWrite|useRead) != 0 {
			checked = append(checked, id)
		}
		if lists&(useWrite|useMark) != 0 {
			isChanged[id] = true
		}
	}
	for _, change := range changes.all {
		own, adds := change.lists()
		note(change.id, own)
		if adds != 0 {
			note(addsID(change.id), adds)
		}
	}
	var onlyRead []uint64
	for _, id := range checked[:min(len(checked), reservedMax)] {
		if isChanged[id] {
			p.reserved = append(p.reserved, id)
		} else {
			onlyRead = append(onlyRead, id)
		}
	}
	p.reserved, p.reservedReads = append(p.reserved, onlyRead...), len(onlyRead)
}
