package seriatim

// This file finds out whether a caller is inside the function of a transaction of the same database.
//
// The function gets no context of its own, so a nested call usually has the very context that unrelated goroutines have too. Each
// database therefore has the set of goroutines that are inside its functions. A goroutine that a function has started is not in that
// set, and is recognised only if it uses TableTx.Context.

import (
	"context"
	"sync"
	"sync/atomic"

	"seriatim.example/seriatim/internal/goroutine"
)

// nestings maps a SequencerID to its *nesting, so that the clients of one database notice each other's functions.
var nestings sync.Map

type nesting struct {
	running atomic.Int64     // the functions that are running, in all goroutines
	shards  [32]goroutineSet // so that concurrent callers seldom share a lock
}

// A goroutineSet counts how often each goroutine was added, since an independent transaction adds that of the outer function again.
type goroutineSet struct {
	first  atomic.Uint64 // a member or 0. Functions that only write seldom overlap, and then need neither the lock nor the map.
	mu     sync.Mutex
	others map[goroutine.ID]int
}

// add returns the argument for remove.
func (s *goroutineSet) add(id goroutine.ID) (isFirst bool) {
	if s.first.CompareAndSwap(0, uint64(id)) {
		return true
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.others == nil {
		s.others = map[goroutine.ID]int{}
	}
	s.others[id]++
	return false
}

func (s *goroutineSet) remove(id goroutine.ID, isFirst bool) {
	if isFirst {
		s.first.Store(0)
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.others[id]--; s.others[id] == 0 {
		delete(s.others, id)
	}
}

func (s *goroutineSet) contains(id goroutine.ID) bool {
	if s.first.Load() == uint64(id) {
		return true
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.others[id] > 0
}

func nestingOf(database SequencerID) *nesting {
	shared, _ := nestings.LoadOrStore(database, new(nesting))
	return shared.(*nesting)
}

func (n *nesting) shardOf(id goroutine.ID) *goroutineSet {
	return &n.shards[mix(uint64(id))%uint64(len(n.shards))]
}

// call runs the function of a transaction. A panic and runtime.Goexit leave the set too, before another goroutine can get the ID.
func (n *nesting) call(tx *TableTx, fn func(*TableTx) error) error {
	n.running.Add(1)
	defer n.running.Add(-1)
	defer tx.run.hasReturned.Store(true)
	id := goroutine.Current()
	shard := n.shardOf(id)
	isFirst := shard.add(id)
	defer shard.remove(id, isFirst)
	return fn(tx)
}

func (n *nesting) isInside(ctx context.Context) bool {
	if n.running.Load() == 0 {
		return false
	}
	id := goroutine.Current()
	return n.shardOf(id).contains(id) || n.isInContext(ctx)
}

// A callMark tells from which call of a transaction's function a context stems.
type callMark struct {
	run    *runState
	number uint64
}

func (n *nesting) isInContext(ctx context.Context) bool {
	mark, ok := ctx.Value(n).(callMark)
	return ok && !mark.run.hasReturned.Load() && mark.number == mark.run.callNumber.Load()
}

// Context returns the context of the run, marked as being inside this transaction until the current call of its function returns.
// Give it to the goroutines that the function starts, so that a call of the [DB] is refused there as it is in the function's own goroutine.
func (tx *TableTx) Context() context.Context {
	return context.WithValue(tx.run.ctx, tx.run.nesting, callMark{run: &tx.run, number: tx.run.callNumber.Load()})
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
