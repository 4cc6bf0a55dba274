package seriatim

import (
	"context"
	"math"
	"slices"
	"sync"

	"seriatim.example/seriatim/internal/goroutine"
)

// A phase is the stage of a transaction, as far as the client knows.
type phase uint8

const (
	phaseOpen      phase = iota
	phaseInDoubt         // from before its commit can be sent until the server has given the outcome
	phaseFailed          // it cannot commit, and waits for Rollback
	phaseEnded           // without a commit
	phaseCommitted       // or recorded
)

// neverVisible is above every read pointer, and still fits a store's signed column.
const neverVisible = math.MaxInt64

var (
	errEnded     error = errorf(ErrTxDone, "it did not commit")
	errCommitted error = &failure{kind: ErrTxDone, message: "the transaction has ended: it is committed", committed: true}
	errBusy      error = errorf(ErrInvalidArgument, "another call is committing, checkpointing or ending this transaction")
)

// A Tx is a transaction. End it with [Tx.Commit], and defer [Tx.Rollback] for every other case.
//
// Keys are strings of any bytes: pass a []byte as string(key). All programs must encode a key in the same way.
//
// Several goroutines may declare keys and check versions at once. Of the methods that take a context, call one at a time.
type Tx struct {
	// With many goroutines, most of the garbage collector's work follows from the size of this struct. So the transactions of
	// one frame share their origin, the small fields stand together, and the extras are made only when one of them is set.
	*txOrigin
	chain   *Chain
	pointer uint64
	run     context.Context // of the Run that will end it, or nil

	busy             sync.Mutex // held by the methods that take a context
	checkpointUnsure bool       // the server may have one checkpoint more; under busy

	mu          sync.Mutex // never held while waiting, or while a participant runs
	phase       phase
	pointerRead bool
	writing     bool // the pointer was read, and no commit has declared the writes complete
	inFlight    bool // a write may still arrive, whatever the rollbacks report
	shared      bool // several goroutines have enlisted or read the pointer since the last attempt to commit
	counted     bool // in the client's openTxs
	hidden      bool // a caller got neverVisible, and so has removed no write under it
	handedOut   bool // a caller got the pointer to write under
	flushing    bool // a participant is in its Flush
	lapsed      bool // it failed because its pointer had to be withheld
	recording   bool // its last attempt to commit was a record; written under busy too
	csn         uint64
	checkpoints []uint64 // ascending
	changes     changeSet
	firstChange [1]change // saves a small transaction one allocation
	extrasOrNil *txExtras // see extras and ownExtras
}

// txExtras are the fields of a Tx that only failures and participants set.
type txExtras struct {
	why          error // in doubt or failed: the error to repeat
	stale        error // see checkReads
	recordErr    error // of the last Record
	participants []Participant
	caller       uint64 // the last goroutine that has enlisted or read the pointer
	teller       uint64 // the goroutine that is telling its participants the outcome, or 0
}

// noExtras stands for the extras of every transaction that has set none. It never changes.
var noExtras txExtras

// extras returns the extras for reading only. The caller holds mu.
func (tx *Tx) extras() *txExtras {
	if tx.extrasOrNil == nil {
		return &noExtras
	}
	return tx.extrasOrNil
}

// ownExtras returns the extras for writing. The caller holds mu.
func (tx *Tx) ownExtras() *txExtras {
	if tx.extrasOrNil == nil {
		tx.extrasOrNil = new(txExtras)
	}
	return tx.extrasOrNil
}

// forgetCaller lets another goroutine take the transaction over. The caller holds mu.
func (tx *Tx) forgetCaller() {
	if tx.extras().caller != 0 {
		tx.ownExtras().caller = 0
	}
}

// A txOrigin is what the transactions of one begin have in common. It never changes.
type txOrigin struct {
	client  *Client
	options beginOptions
	view    *view
	life    lifetime
}

// Begin starts a transaction. The context governs only this call.
func (c *Client) Begin(ctx context.Context, options ...TxOption) (*Tx, error) {
	o, err := newTxOptions(options)
	if err != nil {
		return nil, err
	} else if o.hasRetries {
		return nil, errorf(ErrInvalidArgument, "Retries does not apply to Begin: call Run, or leave it out")
	}
	return c.begin(ctx, &o.beginOptions)
}

func (c *Client) begin(ctx context.Context, options *beginOptions) (*Tx, error) {
	var call call
	var q question
	call.start(ctx, c)
	q.op, q.options = opBegin, *options
	req, err := call.withSnapshot(&q)
	if err != nil {
		return nil, err
	}
	return c.newTx(req), nil
}

func (c *Client) newTx(begun ticket) *Tx {
	tx := &Tx{txOrigin: begun.origin, pointer: begun.pointer()}
	tx.changes.all = tx.firstChange[:0]
	if tx.counted = !tx.options.detached && !tx.options.long; tx.counted {
		c.openTxs.add(&tx.life)
		if begun.conn.broken.Load() { // The keeper may have looked at the count already.
			c.wake()
		}
	}
	return tx
}

// release ends the need to stay connected for this transaction. The caller holds mu.
func (tx *Tx) release() {
	if tx.counted {
		tx.counted = false
		tx.client.openTxs.count.Add(-1)
	}
}

// WritePointer returns the version for the transaction's writes: its first pointer, or that of its latest checkpoint. From this
// call on, the client assumes that a store was written to.
//
// After the transaction's end or its [Lifetime], a write could become visible unchecked. So a goroutine that comes too late gets
// [math.MaxInt64], which no snapshot sees. Participants still get the pointer while they learn the outcome, and so does the
// caller of [Tx.Record]. The flush of a [Deferred] transaction does not get it, and the commit then fails.
func (tx *Tx) WritePointer() uint64 {
	tx.mu.Lock()
	defer tx.mu.Unlock()
	if !tx.handOut(true) {
		return neverVisible
	}
	return tx.latestPointer()
}

// WritePointers returns all the transaction's versions, in ascending order. It counts as a call of [Tx.WritePointer], and ends
// with what that returns.
func (tx *Tx) WritePointers() []uint64 {
	tx.mu.Lock()
	defer tx.mu.Unlock()
	if !tx.handOut(false) {
		return []uint64{neverVisible}
	}
	return append([]uint64{tx.pointer}, tx.checkpoints...)
}

// ID returns the first write pointer. Only that one names the transaction in [Client.Status], [Client.Settle] and similar calls.
// Since it is also a version, the client assumes from this call on that a store was written to.
func (tx *Tx) ID() uint64 {
	tx.mu.Lock()
	defer tx.mu.Unlock()
	tx.pointerRead = true
	return tx.pointer
}

// handOut reports whether a caller may have the write pointers. A rollback may list them in any goroutine. The caller holds mu.
func (tx *Tx) handOut(toWrite bool) bool {
	if tx.flushing && tx.options.deferred && tx.phase == phaseOpen {
		tx.phase, tx.lapsed, tx.ownExtras().why = phaseFailed, true, errDeferredFlush
	}
	switch {
	case tx.mayWrite() == nil:
		tx.writing, tx.handedOut = true, true
		tx.noteCaller()
	case tx.phase == phaseFailed && !tx.lapsed: // to remove writes
		tx.noteCaller()
		tx.writing = tx.writing || tx.shared && toWrite
	case tx.extras().teller != 0 && (!toWrite || tx.extras().teller == goroutine.Number()):
	case tx.extras().teller != 0 && tx.phase == phaseEnded: // Somebody still writes, during the rollback.
		tx.inFlight = tx.inFlight || !tx.options.deferred
	case tx.recording && (tx.phase == phaseCommitted || tx.phase == phaseInDoubt): // to apply the batch
	default:
		tx.hidden = true
		if tx.pointerRead && !tx.options.deferred && tx.phase != phaseCommitted {
			tx.client.unremoved.add(tx.pointer)
		}
		return false
	}
	tx.pointerRead = true
	return true
}

func (tx *Tx) latestPointer() uint64 {
	if n := len(tx.checkpoints); n > 0 {
		return tx.checkpoints[n-1]
	}
	return tx.pointer
}

// Sees reports whether a version is in the transaction's snapshot, or is one of its own. Call it after reading the store. It
// fails as [Tx.Snapshot] does.
func (tx *Tx) Sees(version uint64) (bool, error) {
	if err := tx.checkSnapshot(); err != nil {
		return false, err
	}
	return tx.includes(version), nil
}

// IsVisible is [Tx.Sees] without an error. Where that fails, it panics with [ErrSnapshotTooOld], because the answer could lead to
// a wrong value. It does not while [Client.Run] has yet to end the transaction: Run fails instead.
func (tx *Tx) IsVisible(version uint64) bool {
	if err := tx.checkSnapshot(); err != nil {
		if phase, _ := tx.current(); tx.run == nil || phase != phaseOpen && phase != phaseFailed {
			panic(err)
		}
	}
	return tx.includes(version)
}

func (tx *Tx) includes(version uint64) bool {
	if version <= tx.pointer {
		return version == tx.pointer || tx.view.isVisible(version)
	}
	tx.mu.Lock()
	defer tx.mu.Unlock()
	_, own := slices.BinarySearch(tx.checkpoints, version)
	return own
}

// Snapshot returns the snapshot on which the transaction began. It excludes the transaction's own versions. Once the
// transaction has ended or passed its [Lifetime], the snapshot expires as one of [Client.Snapshot] does.
func (tx *Tx) Snapshot() *Snapshot { return &Snapshot{view: tx.view, tx: tx} }

// CSN returns the commit number, or 0 if the transaction is not committed or only recorded.
func (tx *Tx) CSN() uint64 {
	tx.mu.Lock()
	defer tx.mu.Unlock()
	return tx.csn
}

// Outcome reports whether the transaction has committed so far.
func (tx *Tx) Outcome() Outcome {
	switch phase, _ := tx.current(); phase {
	case phaseCommitted:
		return Committed
	case phaseInDoubt:
		return Unknown
	}
	return NotCommitted
}

// Write declares writes. Of two overlapping transactions that write the same key, only one commits. Like the other declarations,
// it sends nothing, and fails only if the transaction is no longer open.
func (tx *Tx) Write(keys ...string) error { return tx.declare(keys, useWrite) }

// Read declares reads: the commit fails if another transaction has changed one of the keys meanwhile.
func (tx *Tx) Read(keys ...string) error { return tx.declare(keys, useRead) }

// Mark declares changes within the ranges or predicates that the keys name. A mark conflicts with a read, but not with a mark.
func (tx *Tx) Mark(keys ...string) error { return tx.declare(keys, useMark) }

// Add declares adds to counters. An add conflicts with writes of its key, but not with other adds, unless the transaction also
// reads or writes the key. A [Long] transaction cannot add: this call fails, and so does its commit.
func (tx *Tx) Add(keys ...string) error {
	err := tx.declare(keys, useAdd)
	if err == nil && tx.options.long && len(keys) > 0 {
		return errorf(ErrCommitRefused, "a long transaction cannot add to a counter, because it has no conflict detection")
	}
	return err
}

// CheckAdds makes the commit fail if another transaction has added to one of the counters meanwhile. Call it beside every
// [Tx.Write] or [Tx.Read] of a counter. Without it, a write can lose such an add.
func (tx *Tx) CheckAdds(keys ...string) error { return tx.declare(keys, useCheckAdds) }

func (tx *Tx) declare(keys []string, how use) error {
	tx.mu.Lock()
	defer tx.mu.Unlock()
	if err := tx.takesChanges(); err != nil {
		return err
	}
	for _, key := range keys {
		tx.changes.declare(key, how)
	}
	return nil
}

// takesChanges is notOpen for a declaration. One that arrives during the rollback shows that somebody still writes.
func (tx *Tx) takesChanges() error {
	tx.inFlight = tx.inFlight || tx.extras().teller != 0
	return tx.notOpen()
}

// notOpen returns why the transaction is not open, or nil. The caller holds mu.
func (tx *Tx) notOpen() error {
	switch {
	case tx.phase == phaseCommitted:
		return errCommitted
	case tx.phase == phaseEnded:
		return errEnded
	case tx.phase == phaseInDoubt && tx.extras().why == nil:
		return &UnknownOutcomeError{ID: tx.pointer}
	}
	return tx.extras().why
}

// current returns the phase, and the result of notOpen.
func (tx *Tx) current() (phase, error) {
	tx.mu.Lock()
	defer tx.mu.Unlock()
	return tx.phase, tx.notOpen()
}

func (tx *Tx) enter(next phase, why error) {
	tx.mu.Lock()
	defer tx.mu.Unlock()
	tx.phase, tx.ownExtras().why = next, why
}

// ruleOutCommit fails the transaction if it is open, also while another goroutine flushes for a commit. It returns as current does.
func (tx *Tx) ruleOutCommit(why error) (phase, error) {
	tx.mu.Lock()
	defer tx.mu.Unlock()
	if tx.phase == phaseOpen {
		tx.phase, tx.ownExtras().why = phaseFailed, why
	}
	return tx.phase, tx.notOpen()
}

// acquire locks busy. It does not wait, since the other call may be a participant's caller.
func (tx *Tx) acquire() error {
	if tx.busy.TryLock() {
		return nil
	}
	if phase, err := tx.current(); phase == phaseCommitted || phase == phaseEnded {
		return err
	}
	// The other call may yet commit, so this error must not say that the transaction did not.
	return &UnknownOutcomeError{ID: tx.pointer, cause: errBusy}
}

// Checkpoint flushes the participants, and gives the transaction a new write pointer, which it returns. Later writes use that
// version, so that they can be told from the earlier ones. All of a transaction's pointers commit or fail together.
func (tx *Tx) Checkpoint(ctx context.Context) (uint64, error) {
	if err := tx.acquire(); err != nil {
		return 0, err
	}
	defer tx.busy.Unlock()
	if _, err := tx.flush(ctx, 0, false); err != nil {
		return 0, err
	}
	if err := tx.checkpoint(ctx); err != nil {
		return 0, err
	}
	tx.mu.Lock()
	tx.forgetCaller() // These calls come one at a time, so another goroutine has taken the transaction over.
	tx.mu.Unlock()
	pointer := tx.WritePointer()
	if _, err := tx.current(); err != nil {
		return 0, err
	}
	return pointer, nil
}

// checkpoint asks for the next checkpoint by its number, so a repeated request gets the same pointer.
func (tx *Tx) checkpoint(ctx context.Context) error {
	call, before := tx.client.newCall(ctx), tx.client.session.known()
	q := question{op: opCheckpoint, body: appendVarint(appendU64(nil, tx.pointer), uint64(len(tx.checkpoints)+1))}
	if tx.checkpointUnsure {
		before.pointer = tx.latestPointer() // The pointer may date from the earlier call.
	}
	for {
		req, err := call.attempt(&q)
		if err != nil {
			tx.checkpointUnsure = tx.checkpointUnsure || req.wasSent()
		} else if err = tx.readCheckpoint(decoder{rest: req.reply}, before); err == nil {
			return nil
		}
		if err = call.retry(err); err != nil {
			return err
		}
	}
}

func (tx *Tx) readCheckpoint(d decoder, before knowledge) error {
	var pointer uint64
	err := d.outcome(tx.pointer)
	if err == nil {
		pointer = d.u64()
	}
	if err = d.endWith(err); err == nil {
		err = tx.client.session.sawPointers(pointer, 1, before)
	}
	switch {
	case err == nil:
		tx.mu.Lock()
		defer tx.mu.Unlock()
		tx.checkpoints, tx.checkpointUnsure = append(tx.checkpoints, pointer), false
	case staysOpen(err):
		tx.checkpointUnsure = tx.checkpointUnsure && isTransient(err)
	default:
		tx.refuse(err)
	}
	return err
}
