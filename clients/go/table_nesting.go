package seriatim

// This file finds out whether a caller is inside the function of a transaction of the same DB.
//
// The function gets no context of its own, so a nested call usually has the very context that unrelated goroutines have too. Go has no
// storage for one goroutine either, except its call stack. A DB therefore calls each function through a sequence of frames that spells
// the DB's number, and a nested call finds these frames in its own stack. A goroutine that the function has started has another stack,
// and is recognised only if it uses TableTx.Context.
//
// Searching the stack takes about a microsecond, so calls search only while a function of the DB is running. Every write searches then.
// A read is too cheap for that: beyond a number of searches in each second, only a sample of the reads searches. The warning about a
// read is logged once for each place anyway, so a busy program merely gets it later.

import (
	"context"
	"math/rand"
	"reflect"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

const (
	readSearchesPerSecond = 1000
	readsPerSample        = 64
)

var lastDBNumber atomic.Uint64

type nesting struct {
	number  uint64       // of the DB, from 1
	frames  []uintptr    // the return addresses that spell the number, innermost first
	running atomic.Int64 // the functions that are running, in all goroutines
	warned  sync.Map     // the sites that were reported as nested, and the readPlaces that were reported

	second       atomic.Int64 // in which the readSearches were made, as Unix time
	readSearches atomic.Int64
}

// A readPlace is where the program reads outside a transaction.
type readPlace struct {
	function, file string
	line           int
}

func (n *nesting) init() {
	n.number = lastDBNumber.Add(1)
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

// isReadInside is isInside for a read that has ended at the given time, and may miss a function on the stack.
func (n *nesting) isReadInside(ctx context.Context, end time.Time) bool {
	return n.running.Load() > 0 && (n.isInContext(ctx) || n.allowsSearch(end.Unix()) && n.isOnStack())
}

func (n *nesting) allowsSearch(second int64) bool {
	if n.second.Load() != second {
		n.second.Store(second)
		n.readSearches.Store(0)
	}
	if n.readSearches.Load() >= readSearchesPerSecond {
		return rand.Intn(readsPerSample) == 0
	}
	n.readSearches.Add(1)
	return true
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
// goroutines that the function starts, so that a call of the [DB] is noticed there as it is in the function's own goroutine.
func (tx *TableTx) Context() context.Context {
	return context.WithValue(tx.run.ctx, tx.run.nesting, tx)
}

// warnIfNested takes a transaction that has committed writes.
func (db *DB) warnIfNested(tx *TableTx, site uintptr, o txOptions) {
	if o.independent || !db.nesting.isInside(tx.run.ctx) {
		return
	}
	if _, wasReported := db.nesting.warned.LoadOrStore(site, true); !wasReported {
		const message = "seriatim: a transaction inside the function of another has committed by itself, and is neither undone nor " +
			"kept from repeating with the outer one: pass the outer transaction on, or pass the option Independent"
		function := runtime.FuncForPC(site)
		file, line := function.FileLine(site)
		db.client.settings.log().WarnContext(tx.run.ctx, message, "function", function.Name(), "file", file, "line", line)
	}
}

// warnIfReadBeside takes the last attempt of a run that has committed no writes. A read that ends after the function around it has
// returned is not reported, because that function cannot have used it.
func (db *DB) warnIfReadBeside(tx *TableTx, site uintptr, o txOptions) {
	if tx.id == 0 || o.independent || !db.nesting.isReadInside(tx.run.ctx, tx.run.functionEnd) {
		return
	}
	var place readPlace
	if tx.run.isLoneRead || tx.outlivesRun {
		place = callerOfDB()
	} else {
		function := runtime.FuncForPC(site)
		place.function = function.Name()
		place.file, place.line = function.FileLine(site)
	}
	if _, wasReported := db.nesting.warned.LoadOrStore(place, true); !wasReported {
		const message = "seriatim: a read inside the function of a transaction is not part of that transaction, so it sees another " +
			"snapshot, and a change of what it has read causes no conflict: read through the transaction, or in a Run or a Snapshot " +
			"with the option Independent"
		db.client.settings.log().WarnContext(tx.run.ctx, message, "function", place.function, "file", place.file, "line", place.line)
	}
}

// callerOfDB returns the place that has called the methods of DB which are on top of the stack.
func callerOfDB() readPlace {
	methods := reflect.TypeOf(readPlace{}).PkgPath() + ".(*DB)."
	var stack [16]uintptr
	frames := runtime.CallersFrames(stack[:runtime.Callers(2, stack[:])])
	for {
		if frame, more := frames.Next(); !more || !strings.HasPrefix(frame.Function, methods) {
			return readPlace{frame.Function, frame.File, frame.Line}
		}
	}
}

func nestedCallError(method, remedy string) error {
	const format = "DB.%s inside the function of a transaction would commit by itself: %s, or pass the option Independent"
	return errorf(ErrInvalidArgument, format, method, remedy)
}
