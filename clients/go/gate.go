package seriatim

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
)

// A gate is a mutex for which a caller can stop waiting. Callers get it in the order of their arrival. The zero value is unlocked.
//
// A channel of capacity 1 would do the same. But each table transaction has a gate and hardly any has a second caller, so only a
// caller that must wait takes the mutex and makes a channel.
type gate struct {
	callers atomic.Int32 // the holder and the waiters; only a change between 0 and 1 may happen without mu
	mu      sync.Mutex
	waiters []chan struct{} // oldest first; unlock passes the gate to a waiter by closing its channel
}

func (g *gate) lock() { g.lockWithin(context.Background()) }

// lockWithin returns false, without the lock, if the context has ended first.
func (g *gate) lockWithin(ctx context.Context) bool {
	if ctx.Err() != nil {
		return false
	}
	return g.callers.CompareAndSwap(0, 1) || g.await(ctx)
}

func (g *gate) await(ctx context.Context) bool {
	granted := g.lockOrQueue()
	if granted == nil {
		return true
	}
	select {
	case <-granted:
		return true
	case <-ctx.Done():
	}
	if !g.leaveQueue(granted) {
		g.unlock()
	}
	return false
}

// lockOrQueue returns nil if the caller has the gate now, and otherwise the channel to wait for.
func (g *gate) lockOrQueue() (granted chan struct{}) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.callers.Add(1) > 1 {
		granted = make(chan struct{})
		g.waiters = append(g.waiters, granted)
	}
	return granted
}

// leaveQueue returns false if the waiter has got the gate meanwhile.
func (g *gate) leaveQueue(granted chan struct{}) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	i := slices.Index(g.waiters, granted)
	if i >= 0 {
		g.waiters = slices.Delete(g.waiters, i, i+1)
		g.callers.Add(-1)
	}
	return i >= 0
}

func (g *gate) unlock() {
	if g.callers.CompareAndSwap(1, 0) {
		return
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.callers.Add(-1) > 0 {
		close(g.waiters[0])
		g.waiters = g.waiters[1:]
	}
}
