package seriatim

import (
	"context"
	"slices"
	"sync"
)

// A gate is a mutex for which a caller can stop waiting. Callers get it in the order of their arrival. The zero value is unlocked.
//
// A channel of capacity 1 would do the same. But each table transaction has a gate and hardly any has a second caller, so only a
// caller that must wait makes a channel.
type gate struct {
	mu      sync.Mutex
	isHeld  bool
	waiters []chan struct{} // oldest first; unlock passes the gate to a waiter by closing its channel
}

func (g *gate) lock() { g.lockWithin(context.Background()) }

// lockWithin returns false, without the lock, if the context has ended first.
func (g *gate) lockWithin(ctx context.Context) bool {
	if ctx.Err() != nil {
		return false
	}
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
	if g.isHeld {
		granted = make(chan struct{})
		g.waiters = append(g.waiters, granted)
	}
	g.isHeld = true
	return granted
}

// leaveQueue returns false if the waiter has got the gate meanwhile.
func (g *gate) leaveQueue(granted chan struct{}) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	i := slices.Index(g.waiters, granted)
	if i >= 0 {
		g.waiters = slices.Delete(g.waiters, i, i+1)
	}
	return i >= 0
}

func (g *gate) unlock() {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.isHeld = len(g.waiters) > 0; g.isHeld {
		close(g.waiters[0])
		g.waiters = g.waiters[1:]
	}
}
