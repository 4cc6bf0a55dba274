package seriatim

import (
	"context"
	"errors"
	"reflect"
	"slices"
)

// A Participant is a store that takes part in a transaction. See [Tx.Enlist].
type Participant interface {
	// Flush makes the buffered writes durable. It runs before each checkpoint and before the commit or record, in the order of
	// enlisting, and may still declare keys. After an error the transaction cannot commit.
	Flush(ctx context.Context, tx *Tx) error
	// Rollback durably removes all writes of the transaction. It runs once, in reverse order, and only when the transaction is
	// known not to commit. Its context has the client's timeout, and is not cancelled with the caller's.
	Rollback(ctx context.Context, tx *Tx) error
}

// A CommitObserver is a [Participant] that learns of a successful commit. It is not told of a [Tx.Record], whose writes are not
// visible yet.
type CommitObserver interface {
	// Committed has no result, because nothing can undo the commit.
	Committed(ctx context.Context, tx *Tx)
}

// Enlist adds a store to the transaction. Call it before the store's first write. Enlisting an equal value again has no effect.
func (tx *Tx) Enlist(p Participant) error {
	if p == nil {
		return errorf(ErrInvalidArgument, "the participant is nil")
	}
	tx.mu.Lock()
	defer tx.mu.Unlock()
	if err := tx.notOpen(); err != nil {
		return err
	}
	if !reflect.ValueOf(p).Comparable() || !slices.Contains(tx.participants, p) {
		tx.participants = append(tx.participants, p)
	}
	return nil
}

// OnRollback enlists a function that undoes a write, as a [Participant] with nothing to flush.
func (tx *Tx) OnRollback(undo func(ctx context.Context) error) error {
	if undo == nil {
		return errorf(ErrInvalidArgument, "the function is nil")
	}
	return tx.Enlist(undoFunc(undo))
}

type undoFunc func(context.Context) error

func (undoFunc) Flush(context.Context, *Tx) error            { return nil }
func (f undoFunc) Rollback(ctx context.Context, _ *Tx) error { return f(ctx) }

// enlisted returns the participants so far, and the result of notOpen.
func (tx *Tx) enlisted() ([]Participant, error) {
	tx.mu.Lock()
	defer tx.mu.Unlock()
	return tx.participants, tx.notOpen()
}

// flush fails unless the transaction is open. A participant may enlist another.
func (tx *Tx) flush(ctx context.Context) error {
	for i := 0; ; i++ {
		all, err := tx.enlisted()
		if err != nil || i == len(all) {
			return err
		}
		if err := all[i].Flush(ctx, tx); err != nil {
			err = &failure{message: "a participant failed to flush: " + err.Error(), cause: err, mayRetry: IsRetryable(err)}
			tx.enter(phaseFailed, err)
			return err
		}
	}
}

func (tx *Tx) committed(ctx context.Context, csn uint64) {
	tx.mu.Lock()
	tx.phase, tx.csn = phaseCommitted, csn
	all := tx.participants
	tx.mu.Unlock()
	for _, p := range all {
		if observer, ok := p.(CommitObserver); ok && !tx.recording {
			observer.Committed(ctx, tx)
		}
	}
}

// Rollback ends a transaction that has not committed. Defer it after the begin: after a commit it only returns [ErrTxDone], and
// while the outcome is unknown it only returns that error.
//
// It rolls the participants back. It then aborts the transaction if there was one and all succeeded, or if nothing can have been
// written: the transaction is [Deferred], or its pointer was never read. Otherwise the transaction becomes invalid, and its writes
// stay in the store, invisible, until that is cleaned.
//
// Rollback also works with a context that has ended. It then does not wait for the server.
func (tx *Tx) Rollback(ctx context.Context) error {
	undo, end := tx.leave(ctx, ctx, 0)
	if undo == nil {
		return end
	}
	return errors.Join(undo, end)
}

// Abort is [Tx.Rollback] for a caller who has removed the writes that no participant covers. It aborts the transaction unless a
// participant fails. A write that remains in a store becomes visible.
func (tx *Tx) Abort(ctx context.Context) error { return errors.Join(tx.leave(ctx, ctx, opAbort)) }

// Invalidate is [Tx.Rollback] for a caller who cannot be sure that all writes are removed. It always makes the transaction invalid.
func (tx *Tx) Invalidate(ctx context.Context) error {
	return errors.Join(tx.leave(ctx, ctx, opInvalidate))
}

// leave rolls back and ends the transaction with op or, if that is 0, as Rollback does. It waits for the server while patience lasts.
func (tx *Tx) leave(ctx, patience context.Context, op opcode) (undoErr, endErr error) {
	if err := tx.acquire(); err != nil {
		return nil, err
	}
	defer tx.busy.Unlock()
	tx.mu.Lock()
	if tx.phase != phaseOpen && tx.phase != phaseFailed {
		defer tx.mu.Unlock()
		return nil, tx.notOpen()
	}
	tx.phase = phaseEnded
	all, wroteNothing := tx.participants, tx.options.deferred || !tx.pointerRead
	tx.mu.Unlock()

	undone := false
	defer func() { // also if a participant panics
		if op != opInvalidate && (wroteNothing || undone && (op == opAbort || len(all) > 0)) {
			endErr = tx.end(patience, opAbort)
		} else {
			endErr = tx.end(patience, opInvalidate)
		}
	}()
	undoErr = tx.undo(ctx, all)
	undone = undoErr == nil
	return undoErr, nil
}

func (tx *Tx) undo(ctx context.Context, all []Participant) error {
	var failures []error
	for i := len(all) - 1; i >= 0; i-- {
		failures = append(failures, tx.undoOne(ctx, all[i]))
	}
	if err := errors.Join(failures...); err != nil {
		return &failure{message: "a participant failed to roll back: " + err.Error(), cause: err}
	}
	return nil
}

func (tx *Tx) undoOne(ctx context.Context, p Participant) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), tx.client.settings.timeout)
	defer cancel()
	return p.Rollback(ctx, tx)
}

func (tx *Tx) end(ctx context.Context, op opcode) error {
	call, background := tx.client.newCall(ctx), ctx.Err() != nil
	d, err := call.end(op, tx.pointer)
	switch {
	case background:
		return nil
	case err != nil:
		return err
	case op == opInvalidate:
		d.flag()
		return d.end()
	}
	status, err := statusIn(d, nil)
	if status.Outcome() == Committed {
		err = &NotInProgressError{Status: status}
		tx.refuse(err)
	}
	return err
}
