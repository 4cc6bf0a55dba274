package seriatim

// This file finds out whether a caller is inside the function of a transaction of the same database.
//
// The function gets no context of its own, so a nested call usually has the very context that unrelated goroutines have too. Go has no
// storage for one goroutine either, except its call stack. A DB therefore calls each function through a sequence of frames that spells
// the number of its database, and a nested call finds these frames in its own stack. A goroutine that the function has started has
// another stack, and is recognised only if it uses TableTx.Context.
//
// Searching the stack takes about a microsecond, so calls search only while a function of the database is running.

import (
	"context"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
)

var (
	nestings           sync.Map // from a SequencerID to its *nesting, so that the clients of one database notice each other's functions
	lastDatabaseNumber atomic.Uint64
)

type nesting struct {
	number  uint64       // of the database, from 1
	frames  []uintptr    // the return addresses that spell the number, innermost first
	running atomic.Int64 // the functions that are running, in all goroutines
}

func nestingOf(database SequencerID) *nesting {
	shared, isKnown := nestings.Load(database)
	if !isKnown {
		shared, _ = nestings.LoadOrStore(database, newNesting())
	}
	return shared.(*nesting)
}

func newNesting() *nesting {
	n := &nesting{number: lastDatabaseNumber.Add(1)}
	enterFrames(n.number, nil, func(*TableTx) error {
		var stack [80]uintptr
		const inner = 3 // runtime.Callers, this function and leaveFrames
		runtime.Callers(inner, stack[:])
		count := 1 // for enterFrames
		for rest := n.number; rest > 0; rest /= 2 {
			count++
		}
		n.frames = slices.Clone(stack[:count])
		return nil
	})
	return n
}

// call runs the function of a transaction.
func (n *nesting) call(tx *TableTx, fn func(*TableTx) error) error {
	n.running.Add(1)
	defer n.running.Add(-1)
	defer tx.run.hasReturned.Store(true)
	return enterFrames(n.number, tx, fn)
}

//go:noinline
func enterFrames(number uint64, tx *TableTx, fn func(*TableTx) error) error {
	return spellFrames(number, tx, fn)
}

// spellFrames adds a frame for each binary digit of the number. Each of its three calls has another return address.
//
//go:noinline
func spellFrames(number uint64, tx *TableTx, fn func(*TableTx) error) error {
	switch {
	case number == 1:
		return leaveFrames(tx, fn)
	case number%2 == 0:
		return spellFrames(number/2, tx, fn)
	}
	return spellFrames((number-1)/2, tx, fn)
}

// leaveFrames is not among the frames that count, because a compiler with a profile may give it a separate call for a frequent fn.
//
//go:noinline
func leaveFrames(tx *TableTx, fn func(*TableTx) error) error { return fn(tx) }

func (n *nesting) isInside(ctx context.Context) bool {
	return n.running.Load() > 0 && (n.isInContext(ctx) || n.isOnStack())
}

func (n *nesting) isInContext(ctx context.Context) bool {
	tx, ok := ctx.Value(n).(*TableTx)
	return ok && !tx.run.hasReturned.Load()
}

func (n *nesting) isOnStack() bool {
	var onStack [64]uintptr
	stack := onStack[:]
	depth := runtime.Callers(2, stack)
	for ; depth == len(stack); depth = runtime.Callers(2, stack) {
		stack = make([]uintptr, 4*len(stack))
	}
	for i := 0; i+len(n.frames) <= depth; i++ {
		if slices.Equal(stack[i:i+len(n.frames)], n.frames) {
			return true
		}
	}
	return false
}

// Context returns the context of the run, marked as being inside this transaction until its function returns. Give it to the
// goroutines that the function starts, so that a call of the [DB] is refused there as it is in the function's own goroutine.
func (tx *TableTx) Context() context.Context {
	return context.WithValue(tx.run.ctx, tx.run.nesting, tx)
}

// Independent returns a view of the database whose calls are all [Independent]. It serves the calls that take no options, as in
// db.Independent().Get(ctx, table, key). The view shares the connection and needs no closing; closing it closes the database.
func (db *DB) Independent() *DB { return &DB{sharedDB: db.sharedDB, isIndependent: true} }

// refuseNested returns the error of a call inside the function of a transaction, unless the call or its view is independent.
func (db *DB) refuseNested(ctx context.Context, method string, hasOption bool) error {
	if hasOption || db.isIndependent || !db.nesting.isInside(ctx) {
		return nil
	}
	const format = "DB.%[1]s inside the function of a transaction would be no part of that transaction: use the transaction itself, " +
		"make the call before or after it, or call db.Independent().%[1]s if a separate call is intended"
	return errorf(ErrInvalidArgument, format, method)
}
