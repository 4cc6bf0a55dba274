package seriatim

import (
	"context"
	"errors"
	"slices"
	"time"
)

// A TableTx is one attempt of [DB.Run], and is valid until its function returns. Its writes copy their arguments and do no I/O: they
// travel with the next read or the commit. One write may have nearly 16 MiB, and all together 64 MiB.
//
// A write that is refused fails the transaction, so the others never commit without it, even if its error is not checked.
type TableTx struct{ TableReader }

// Put sets the value of a key. A nil value is stored as an empty one. The first write creates the table.
func (tx *TableTx) Put(table, key string, value []byte) error {
	return buffer(tx, writePut, table, key, value, 0)
}

// PutString is [TableTx.Put] for text.
func (tx *TableTx) PutString(table, key, value string) error {
	return buffer(tx, writePut, table, key, value, 0)
}

// PutExpiring is [TableTx.Put] of a value that reads as absent once its time to live is over. The time counts from the write's
// arrival at the server, and is rounded up to milliseconds.
func (tx *TableTx) PutExpiring(table, key string, value []byte, timeToLive time.Duration) error {
	if timeToLive <= 0 {
		return tx.refuse(errorf(ErrInvalidArgument, "the time to live of a key in table %q must be more than 0", table))
	}
	return buffer(tx, writePutExpiring, table, key, value, timeToLive)
}

// Delete removes a key, if it is present.
func (tx *TableTx) Delete(table, key string) error { return buffer(tx, writeDelete, table, key, "", 0) }

// Add adds to a counter. Adds do not conflict with each other. Counters need a table of their own.
func (tx *TableTx) Add(table, key string, amount int64) error {
	return buffer(tx, writeAdd, table, key, appendU64(make([]byte, 0, 8), uint64(amount)), 0)
}

// SetCounter replaces the value of a counter. It conflicts with concurrent adds.
func (tx *TableTx) SetCounter(table, key string, value int64) error {
	return buffer(tx, writeSet, table, key, appendU64(make([]byte, 0, 8), uint64(value)), 0)
}

// Emit adds a message, which each [Follower] gets if the transaction commits.
func (tx *TableTx) Emit(topic string, payload []byte) error {
	return buffer(tx, writeEmit, topic, "", payload, 0)
}

// writeNow sends an action that writes to the transaction, and reads its result.
func (tx *TableTx) writeNow(ctx context.Context, action byte, fields []byte, readResult func(*decoder)) error {
	if err := tx.enter(ctx); err != nil {
		return err
	}
	defer tx.leave()
	call := tx.newCall(ctx)
	tx.writes.used = true
	d, err := tx.read(&call, action, fields)
	if err == nil {
		readResult(&d)
		err = d.end()
	}
	return tx.fail(&call, err)
}

// refuse fails the transaction with the error of a write's argument, and returns that error.
func (tx *TableTx) refuse(err error) error {
	tx.setFailure(err)
	return err
}

// buffer adds a write. The duration is the time to live of a put that expires, or the delay of a job. A job's key is its ID.
func buffer[T string | []byte](tx *TableTx, kind byte, table, key string, value T, duration time.Duration) error {
	return bufferNumbered(tx, nil, kind, table, key, value, duration)
}

// bufferNumbered is buffer for a write whose number the commit returns, unless number is nil.
func bufferNumbered[T string | []byte](tx *TableTx, number *PendingNumber, kind byte, table, key string, value T, duration time.Duration) (err error) {
	defer func() {
		if err != nil {
			tx.setFailure(err)
		}
	}()
	if err := checkKeys(table, key); err != nil {
		return err
	} else if err := checkPacked(value); err != nil {
		return err
	}
	if err := tx.enter(context.Background()); err != nil {
		return err
	}
	defer tx.leave()
	framing := 10 // at most, for the kind and three lengths
	if hasDuration(kind) {
		framing += 7
	}
	w, size, limit := &tx.writes, len(table)+len(key)+len(value), tx.capacity()-framing
	switch {
	case size > limit:
		return errorf(ErrInvalidArgument, "a write to %q has %d bytes; the limit is %d", table, size, limit)
	case tx.run.work.needsLess(w.bytes+size > txBytesMax):
		return errTooMuchWork
	case w.bytes+size > txBytesMax:
		return errorf(ErrInvalidArgument, "the transaction's writes would exceed %d bytes: split it", txBytesMax)
	case w.count == itemsMax || w.count > 0 && len(w.last.encoded)+size > min(pageBytes-framing, limit):
		w.turnPage()
	}
	w.last.encoded = slices.Grow(w.last.encoded, size+framing)
	switch kind {
	case writeEmit, writeExpect, writeAppend:
	case writeClaim:
		w.last.op = max(w.last.op, opTransactionExtended)
	case writeEnqueue:
		w.last.op = opJobTransaction
		tx.noteNewJob(table)
	case writePutExpiring:
		w.last.op = max(w.last.op, opTransactionExtended)
		fallthrough
	default:
		tx.noteWrite(table, key, kind == writeDelete)
	}
	w.last.encoded = appendWrite(w.last.encoded, kind, table, key, value, duration)
	w.count, w.bytes, w.used = w.count+1, w.bytes+size, true
	if number != nil {
		tx.numbers = append(tx.numbers, number)
	}
	return nil
}

func hasDuration(kind byte) bool {
	return kind == writePutExpiring || kind == writeEnqueueWithoutID || kind == writeEnqueue
}

// appendWrite takes the arguments of buffer.
func appendWrite[T string | []byte](b []byte, kind byte, table, key string, value T, duration time.Duration) []byte {
	b = appendText(append(b, kind), table)
	if kind != writeEmit && kind != writeEnqueueWithoutID {
		b = appendText(b, key)
	}
	if kind == writePut || kind == writeInsert || kind == writeAppend || kind == writeEmit || hasDuration(kind) {
		b = appendVarint(b, uint64(len(value)))
	}
	if b = append(b, value...); hasDuration(kind) {
		b = appendVarint(b, milliseconds(duration))
	}
	return b
}

// runOnce also reports whether an error is this transaction's own failure, with no doubt about another joined to it.
func (tx *TableTx) runOnce(fn func(*TableTx) error) (own bool, _ error) {
	defer tx.end()
	if tx.run.claim != nil {
		if err := tx.SetResult(tx.run.ctx, nil); err != nil {
			return true, err
		}
	}
	var err error
	if tx.run.isLoneRead { // No call can nest in it.
		err = fn(tx)
	} else {
		err = tx.run.nesting.call(tx, fn)
	}
	if tx.run.functionEnd = tx.client.clock.now(); err != nil {
		own = errors.Is(err, tx.err()) && !errors.Is(err, ErrUnknownOutcome)
		if errors.Is(err, ErrAlreadyCommitted) && !errors.Is(tx.err(), ErrAlreadyCommitted) {
			return own, withoutRepetition(err)
		}
		return own, functionFailure(err)
	}
	return true, tx.commit(tx.run.ctx)
}

func (tx *TableTx) commit(ctx context.Context) error {
	if tx.calls.Load() > 0 { // That goroutine may have more to write, so a commit could be half a transaction.
		tx.setFailure(errorf(ErrInvalidArgument, "the function returned during another goroutine's call, so nothing was committed: wait for it"))
		return tx.err()
	}
	if err := tx.uncheckedScanError(); err != nil { // The function has taken the scan for empty.
		tx.setFailure(err)
	}
	if err := tx.enter(ctx); err != nil {
		return err
	}
	defer tx.leave()
	defer tx.failure.Store(&errTableTxDone) // within the turn, or a late goroutine's write would be accepted and lost
	if !tx.writes.used {
		return nil
	}
	var call call
	call.startAt(ctx, tx.client, tx.run.functionEnd)
	isOneRequest := tx.pointer == 0 && len(tx.writes.full) == 0 && len(tx.writes.last.encoded) <= pageBytes
	// A retry needs a begin of its own, which the server puts into the queue of a hot key.
	if isOneRequest && !tx.isRetry && tx.begin.allowsSpare() {
		return tx.fail(&call, tx.commitOnlyWrites(&call))
	}
	return tx.fail(&call, tx.sendCommit(&call, false))
}

// commitOnlyWrites commits a transaction that has made no request, in a spare if there is one.
func (tx *TableTx) commitOnlyWrites(call *call) error {
	spares := &tx.client.conn.Load().spares
	pointer, wantsNext := spares.take(tx.begin.spareOptions(), call.started)
	if pointer != 0 {
		writes := tx.writes.last
		tx.conn, tx.pointer, tx.id = spares.conn, pointer, pointer
		err := tx.sendCommit(call, wantsNext)
		if isDecision(err) {
			call.conn.spares.noteDecision(tx.begin.spareOptions(), err == nil)
			return err
		} else if !call.advice.ended {
			return err
		}
		// The spare has certainly not committed, and its age may be the only reason.
		spares.noteMiss()
		tx.pointer, tx.id, tx.writes.last, wantsNext = 0, 0, writes, false
	}
	err := tx.sendCommit(call, wantsNext)
	if isDecision(err) {
		call.conn.spares.noteDecision(tx.begin.spareOptions(), false)
	}
	return err
}

// isDecision reports whether a commit has succeeded or failed a condition. A condition is decided against the newest state, whatever
// the age of the transaction.
func isDecision(err error) bool {
	_, isCondition := err.(*ConditionError) // not errors.Is: the cause of a cancellation may be another transaction's condition
	return err == nil || isCondition
}

// sendCommit sends the remaining writes and the commit.
func (tx *TableTx) sendCommit(call *call, wantsSpare bool) error {
	space := pageBytes
	if tx.pointer == 0 && len(tx.writes.full) == 0 { // A commit cannot carry the begin.
		space = 0
	}
	writes, err := tx.sendAhead(call, space)
	if err != nil {
		return err
	}
	q := question{op: max(opTransaction, writes.op), body: tx.encode(actionCommit, nil, writes.encoded)}
	q.wantsSpare, q.spareOptions = wantsSpare, tx.begin.spareOptions()
	if tx.run.wantsPosition || len(tx.numbers) > 0 {
		q.op = max(q.op, opTransactionExtended)
	}
	committed, err := call.decideTables(&q, tx.pointer)
	if err != nil {
		return err
	}
	tx.pointer, tx.position, tx.hasCommittedWrites = 0, committed.position, committed.hasWrites
	return tx.handOutNumbers(committed.numbers)
}
