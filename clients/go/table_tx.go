package seriatim

import (
	"context"
	"errors"
	"slices"
)

// A TableTx is one attempt of [DB.Run], and is valid until its function returns. Its writes copy their arguments and do no I/O: they
// travel with the next read or the commit. One write may have nearly 16 MiB, and all together 64 MiB.
//
// A write that is refused fails the transaction, so the others never commit without it, even if its error is not checked.
type TableTx struct{ TableReader }

// Put sets the value of a key. A nil value is stored as an empty one. The first write creates the table.
func (tx *TableTx) Put(table, key string, value []byte) error {
	return buffer(tx, writePut, table, key, value)
}

// PutString is [TableTx.Put] for text.
func (tx *TableTx) PutString(table, key, value string) error {
	return buffer(tx, writePut, table, key, value)
}

// Delete removes a key, if it is present.
func (tx *TableTx) Delete(table, key string) error { return buffer(tx, writeDelete, table, key, "") }

// Add adds to a counter. Adds do not conflict with each other. Counters need a table of their own.
func (tx *TableTx) Add(table, key string, amount int64) error {
	return buffer(tx, writeAdd, table, key, appendU64(make([]byte, 0, 8), uint64(amount)))
}

// SetCounter replaces the value of a counter. It conflicts with concurrent adds.
func (tx *TableTx) SetCounter(table, key string, value int64) error {
	return buffer(tx, writeSet, table, key, appendU64(make([]byte, 0, 8), uint64(value)))
}

// Emit adds a message, which each [Follower] gets if the transaction commits.
func (tx *TableTx) Emit(topic string, payload []byte) error {
	return buffer(tx, writeEmit, topic, "", payload)
}

// A writeBuffer holds the encoded writes that have not been sent, in pages of one request each.
type writeBuffer struct {
	full  [][]byte
	last  []byte
	count int // of the writes in last
	bytes int // of the arguments of all writes, sent or not
	used  bool
}

func (w *writeBuffer) turnPage() { w.full, w.last, w.count = append(w.full, w.last), nil, 0 }

func buffer[T string | []byte](tx *TableTx, kind byte, table, key string, value T) (err error) {
	defer func() {
		if err != nil {
			tx.setFailure(err)
		}
	}()
	if err := checkKeys(table, key); err != nil {
		return err
	}
	if err := tx.enter(context.Background()); err != nil {
		return err
	}
	defer tx.leave()
	const framing = 10 // at most, for the kind and three lengths
	w, size, limit := &tx.writes, len(table)+len(key)+len(value), tx.capacity()-framing
	switch {
	case size > limit:
		return errorf(ErrInvalidArgument, "a write to %q has %d bytes; the limit is %d", table, size, limit)
	case w.bytes+size > txBytesMax:
		return errorf(ErrInvalidArgument, "the transaction's writes would exceed %d bytes: split it", txBytesMax)
	case w.count == itemsMax || w.count > 0 && len(w.last)+size > min(pageBytes-framing, limit):
		w.turnPage()
	}
	if w.last == nil {
		w.last = make([]byte, 0, max(size+framing, 128))
	}
	b := appendText(append(w.last, kind), table)
	if kind != writeEmit {
		b = appendText(b, key)
		tx.stepping.Lock()
		tx.scans = slices.DeleteFunc(tx.scans, func(scan *scanRange) bool { return scan.noteWrite(table, key) })
		tx.stepping.Unlock()
	}
	if kind == writePut || kind == writeEmit {
		b = appendVarint(b, uint64(len(value)))
	}
	w.last, w.count, w.bytes, w.used = append(b, value...), w.count+1, w.bytes+size, true
	return nil
}

// runOnce also reports whether an error is this transaction's own failure, with no doubt about another joined to it.
func (tx *TableTx) runOnce(ctx context.Context, fn func(*TableTx) error) (own bool, _ error) {
	defer tx.end()
	if err := fn(tx); err != nil {
		return errors.Is(err, tx.err()) && !errors.Is(err, ErrUnknownOutcome), functionFailure(err)
	}
	return true, tx.commit(ctx)
}

func (tx *TableTx) commit(ctx context.Context) error {
	if tx.calls.Load() > 0 { // That goroutine may have more to write, so a commit could be half a transaction.
		tx.setFailure(errorf(ErrInvalidArgument, "the function returned during another goroutine's call, so nothing was committed: wait for it"))
		return tx.err()
	}
	if err := tx.enter(ctx); err != nil {
		return err
	}
	defer tx.leave()
	defer tx.failure.Store(&errTableTxDone) // within the turn, or a late goroutine's write would be accepted and lost
	if !tx.writes.used {
		return nil
	}
	call := tx.client.newCall(ctx)
	isOneRequest := tx.pointer == 0 && len(tx.writes.full) == 0 && len(tx.writes.last) <= pageBytes
	// A retry needs a begin of its own, which the server puts into the queue of a hot key.
	if options, ok := tx.begin.spareOptions(); ok && isOneRequest && !tx.isRetry {
		return tx.fail(&call, tx.commitOnlyWrites(&call, options))
	}
	return tx.fail(&call, tx.sendCommit(&call, false))
}

// commitOnlyWrites commits a transaction that has made no request, in a spare if there is one.
func (tx *TableTx) commitOnlyWrites(call *call, options tableBegin) error {
	spares := &tx.client.conn.Load().spares
	pointer, wantsNext := spares.take(options)
	if pointer != 0 {
		writes := tx.writes
		tx.conn, tx.pointer = spares.conn, pointer
		err := tx.sendCommit(call, wantsNext)
		if err == nil {
			spares.noteCommit(options, true)
		}
		if !call.advice.ended {
			return err
		}
		// The spare has certainly not committed, and its age may be the only reason.
		spares.noteMiss()
		tx.pointer, tx.writes, wantsNext = 0, writes, false
	}
	err := tx.sendCommit(call, wantsNext)
	if err == nil {
		tx.conn.spares.noteCommit(options, false)
	}
	return err
}

// sendCommit sends the remaining writes and the commit, and with wantsSpare the begin of a spare beside it.
func (tx *TableTx) sendCommit(call *call, wantsSpare bool) error {
	space := pageBytes
	if tx.pointer == 0 && len(tx.writes.full) == 0 { // A commit cannot carry the begin.
		space = 0
	}
	writes, err := tx.sendAhead(call, space)
	if err != nil {
		return err
	}
	body := tx.body(actionCommit, nil, writes)
	if wantsSpare {
		options, _ := tx.begin.spareOptions()
		tx.conn.spares.begin(options)
	}
	if err = call.decideTables(body, tx.pointer); err == nil {
		tx.pointer = 0
	}
	return err
}
