package seriatim

import (
	"context"
	"errors"
	"io"
	"math"
	"net"
	"regexp"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"seriatim.example/seriatim/internal/goroutine"
)

// The server's defaults.
const (
	shortLifetime = 30 * time.Second
	longLifetime  = 24 * time.Hour
)

// A lifetime counts from before the begin was sent, so the client stops no later than the server.
type lifetime struct {
	asked       time.Time
	length      time.Duration
	snapshotAge time.Duration
}

func newLifetime(begun *request) lifetime {
	l := lifetime{asked: begun.sentAt, length: shortLifetime, snapshotAge: begun.conn.server.snapshotAge}
	switch o := begun.options; {
	case o.hasLifetime && o.lifetime == 0:
		l.length = math.MaxInt64
	case o.hasLifetime:
		l.length = o.lifetime
	case o.long:
		l.length = longLifetime
	}
	return l
}

func (l *lifetime) expired() bool { return time.Since(l.asked) >= l.length }
func (l *lifetime) aged() bool    { return time.Since(l.asked) > l.snapshotAge }

// openTxs stands for the transactions that the grace period would end. One that its program abandons stays in the count.
type openTxs struct {
	origin time.Time
	count  atomic.Int64
	until  atomic.Int64 // by then all have expired; in whole seconds since origin, so that it is rarely written
}

func (o *openTxs) add(life *lifetime) {
	end := int64(life.asked.Sub(o.origin)/time.Second+life.length/time.Second) + 2
	for until := o.until.Load(); until < end && !o.until.CompareAndSwap(until, end); {
		until = o.until.Load()
	}
	o.count.Add(1)
}

func (o *openTxs) exist() bool {
	return o.count.Load() > 0 && int64(time.Since(o.origin)/time.Second) < o.until.Load()
}

// mayWrite returns why no write may begin, or nil. An invalid transaction is forgotten some time after its deadline, and a later
// write would look committed. The caller holds mu.
func (tx *Tx) mayWrite() error {
	if tx.phase == phaseOpen && tx.life.expired() {
		tx.phase, tx.lapsed = phaseFailed, true
		tx.ownExtras().why = errorf(ErrExpired, "it may write no more: raise its lifetime")
	}
	return tx.notOpen()
}

// checkSnapshot fails if versions that the snapshot needs may have been cleaned.
func (tx *Tx) checkSnapshot() error {
	if !tx.life.aged() {
		return nil
	}
	if phase, _ := tx.current(); phase == phaseOpen && !tx.life.expired() {
		return nil
	}
	return errorf(ErrSnapshotTooOld, "transaction %d has ended: begin a new one", tx.pointer)
}

// checkReads precedes an end without a commit. Past the snapshot age, only an open transaction has kept its versions.
func (tx *Tx) checkReads(ctx context.Context) {
	if !tx.life.aged() {
		return
	}
	if status, err := tx.client.Status(ctx, tx.pointer); err != nil || status.State != StateOpen && status.State != StateRefused {
		tx.mu.Lock()
		defer tx.mu.Unlock()
		tx.ownExtras().stale = errorf(ErrSnapshotTooOld, "transaction %d outlived it and did not stay open, so its reads may be wrong", tx.pointer)
	}
}

// staleReads returns the finding of checkReads.
func (tx *Tx) staleReads() error {
	tx.mu.Lock()
	defer tx.mu.Unlock()
	return tx.extras().stale
}

// Drivers have their own types for a timeout, so the message counts.
var timeoutText = regexp.MustCompile("(?i)timeout|timed out|deadline")

// cutsOff reports whether err may have ended the wait for a store, and left the write under way.
func cutsOff(err error) bool {
	return errors.Is(err, context.Canceled) || errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) ||
		errors.As(err, new(net.Error)) || timeoutText.MatchString(err.Error())
}

// noteCaller finds out whether several goroutines write. Nothing shows when another has finished. That matters only if
// rollbacks could lead to an abort. The caller holds mu.
func (tx *Tx) noteCaller() {
	if len(tx.extras().participants) > 0 && !tx.flushing && !tx.options.deferred {
		id := goroutine.Number()
		tx.shared, tx.ownExtras().caller = tx.shared || tx.extras().caller != 0 && tx.extras().caller != id, id
	}
}

// noteCutOff keeps a transaction from being aborted if it may have been writing.
func (tx *Tx) noteCutOff() {
	tx.mu.Lock()
	defer tx.mu.Unlock()
	tx.inFlight = tx.inFlight || tx.writing && !tx.options.deferred
}

const markedIDsMax = 4096

// markedIDs is a set of transactions that errs on the side of containing an old one.
type markedIDs struct {
	mu    sync.Mutex
	ids   []uint64 // ascending
	floor uint64   // bounds the memory: all transactions below it count
}

func (m *markedIDs) add(id uint64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if at, found := slices.BinarySearch(m.ids, id); !found {
		m.ids = slices.Insert(m.ids, at, id)
	}
	if len(m.ids) > markedIDsMax {
		m.floor, m.ids = max(m.floor, m.ids[0]+1), m.ids[1:]
	}
}

func (m *markedIDs) contains(id uint64) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	_, found := slices.BinarySearch(m.ids, id)
	return found || id < m.floor
}
