package seriatim

import (
	"context"
	"errors"
	"sync"
	"time"
)

// Run runs fn in a transaction, and commits if fn returns nil. If fn returns an error or panics, Run rolls back, and the error or
// the panic reaches the caller unchanged. fn may end the transaction itself, as with [Tx.Record]. Its error is wrapped only if
// [OutcomeOf] would otherwise be wrong for this transaction. If fn may have read from an expired snapshot, [ErrSnapshotTooOld]
// replaces its error.
//
// After a conflict or another retryable error, Run rolls back and calls fn with a new transaction, up to [Retries] times. So the
// side effects of fn may happen several times. Run never retries while the outcome is unknown, nor after [ErrUnavailable].
//
// After a conflict, the next attempt waits in the key's [Queue] instead of pausing. So does every first attempt for as long as
// the transactions of this function keep changing that key. Attempts that only read the key take their turn together.
func (c *Client) Run(ctx context.Context, fn func(tx *Tx) error, options ...TxOption) error {
	o, err := newTxOptions(options)
	if err != nil {
		return err
	}
	return c.run(ctx, nil, fn, &o)
}

// run takes its transactions from the chain, unless that is nil.
func (c *Client) run(ctx context.Context, chain *Chain, fn func(*Tx) error, o *txOptions) error {
	if fn == nil {
		return errorf(ErrInvalidArgument, "the function is nil")
	}
	code := siteOf(fn)
	hot, isHot := c.hotKeys.get(code)
	next := o.beginOptions
	if !o.hasQueue && hot.commits >= hotCommitsMin {
		next.hasQueue, next.queue = true, hot.id
	}
	var pauses backoff
	var place contender
	for attempt := 0; ; attempt++ {
		var tx *Tx
		var err error
		if next.hasQueue {
			tx, err = place.begin(ctx, c, chain, next)
		} else {
			tx, err = c.beginIn(ctx, chain, &next)
		}
		if err == nil {
			err = tx.runOnce(ctx, fn)
		}
		if err == nil {
			if isHot {
				c.hotKeys.committed(code, &tx.changes)
			}
			return nil
		}
		lost, hasLost := c.lostKey(tx)
		if hasLost {
			c.hotKeys.conflicted(code, lost)
			isHot = true
		}
		// After ErrUnavailable the client has already retried until the deadline.
		if attempt >= o.retries || !IsRetryable(err) || errors.Is(err, ErrUnavailable) {
			return err
		}
		place.failed(tx, lost, hasLost, next.hasQueue, !o.hasQueue || o.queue == lost)
		if pause := pauses.next(); next.hasQueue || !hasLost {
			c.wait(ctx, c.life.Done(), time.Now().Add(pause))
		}
		if !o.hasQueue {
			next.hasQueue, next.queue = hasLost, lost
		}
	}
}

func (c *Client) beginIn(ctx context.Context, chain *Chain, options *beginOptions) (*Tx, error) {
	if chain != nil {
		return chain.begin(ctx, options)
	}
	return c.begin(ctx, options)
}

// lostKey returns the change ID of the conflict that ended tx, if there was one.
func (c *Client) lostKey(tx *Tx) (uint64, bool) {
	if tx == nil {
		return 0, false
	}
	tx.mu.Lock()
	defer tx.mu.Unlock()
	if conflict, ok := tx.extras().why.(*ConflictError); ok {
		return conflict.ChangeID, true
	}
	return 0, false
}

// runOnce returns an error whose outcome is that of the transaction.
func (tx *Tx) runOnce(ctx context.Context, fn func(*Tx) error) (err error) {
	tx.run = ctx
	hasCommitted := false
	defer func() {
		if hasCommitted { // Nothing is left to end.
			return
		}
		patience := ctx
		if err != nil && errors.Is(err, ErrUnavailable) { // One deadline has passed already.
			var cancel context.CancelFunc
			patience, cancel = context.WithCancel(ctx)
			cancel()
		}
		if err != nil && cutsOff(err) {
			tx.noteCutOff()
		}
		if undoErr, _ := tx.leave(ctx, patience, 0); undoErr != nil {
			tx.warn(ctx, "a rollback failed", "error", undoErr)
		}
		if stale := tx.staleReads(); stale != nil && err != nil && !errors.Is(err, ctx.Err()) && !errors.As(err, new(verdict)) {
			err = stale
		}
	}()
	if err = fn(tx); err == nil {
		tx.mu.Lock()
		phase, recordErr := tx.phase, tx.extras().recordErr
		tx.mu.Unlock()
		switch {
		case phase == phaseCommitted:
			return nil
		case phase != phaseOpen || recordErr == nil:
			err = tx.Commit(ctx)
			hasCommitted = err == nil
			return err
		}
		err = recordErr // A commit would succeed without the batch's writes.
	}
	switch phase, why := tx.ruleOutCommit(errEnded); {
	case phase == phaseCommitted:
		failed := callerFailure("the function failed after its commit", err)
		failed.committed = true
		return failed
	case phase == phaseInDoubt && (!errors.Is(err, why) || OutcomeOf(err) != Unknown):
		return errors.Join(why, err)
	case phase != phaseInDoubt:
		return functionFailure(err)
	}
	return err
}

const (
	hotCommitsMin   = 2 // consecutive commits of one key after which the next transaction is expected to change it too
	hotFunctionsMax = 1024
)

// hotKeys holds each function's last conflict, for as long as all its commits since have changed that key.
type hotKeys struct {
	mu         sync.Mutex
	byFunction map[uintptr]hotKey
}

type hotKey struct {
	id      uint64
	commits int
}

func (h *hotKeys) get(code uintptr) (hotKey, bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	hot, ok := h.byFunction[code]
	return hot, ok
}

func (h *hotKeys) conflicted(code uintptr, id uint64) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if hot, ok := h.byFunction[code]; ok && hot.id == id {
		return
	}
	if h.byFunction == nil || len(h.byFunction) >= hotFunctionsMax {
		h.byFunction = map[uintptr]hotKey{} // Functions that are still hot return with their next conflict.
	}
	h.byFunction[code] = hotKey{id: id}
}

func (h *hotKeys) committed(code uintptr, changes *changeSet) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if hot, ok := h.byFunction[code]; ok && changes.contendsFor(hot.id) {
		h.byFunction[code] = hotKey{hot.id, min(hot.commits+1, hotCommitsMin)}
	} else {
		delete(h.byFunction, code)
	}
}
