package seriatim

import (
	"context"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

// queuedAt starts a caller of a locked gate, and returns once that caller waits.
func queuedAt(t *testing.T, ctx context.Context, g *gate) <-chan bool {
	t.Helper()
	waiters := func() int {
		g.mu.Lock()
		defer g.mu.Unlock()
		return len(g.waiters)
	}
	before, hasLock := waiters(), make(chan bool, 1)
	go func() { hasLock <- g.lockWithin(ctx) }()
	eventually(t, "the waiter", func() bool { return waiters() == before+1 })
	return hasLock
}

func TestAGateKeepsOrderAndSkipsCancelledWaiters(t *testing.T) {
	var g gate
	equal(t, g.lockWithin(cancelled), false)
	g.lock()
	impatient, cancel := context.WithCancel(ctx)
	first, second, third := queuedAt(t, ctx, &g), queuedAt(t, impatient, &g), queuedAt(t, ctx, &g)
	cancel()
	equal(t, <-second, false)
	g.unlock()
	equal(t, <-first, true)
	equal(t, len(third), 0)
	g.unlock()
	equal(t, <-third, true)
	g.unlock()
	equal(t, g.callers.Load(), 0)
}

// An unlockingContext has ended by the time that a waiter asks for its channel, and the waiter has got the gate at the same moment.
type unlockingContext struct {
	context.Context
	gate *gate
}

func (c unlockingContext) Done() <-chan struct{} {
	c.gate.unlock()
	return cancelled.Done()
}

func TestAWaiterCancelledAtItsTurnFreesTheGate(t *testing.T) {
	for range 64 { // A select chooses at random between the two events.
		var g gate
		g.lock()
		hasLock := g.lockWithin(unlockingContext{ctx, &g})
		equal(t, g.callers.Load() == 1, hasLock)
	}
}

func TestAGateAdmitsOneCallerAtATime(t *testing.T) {
	var g gate
	var callers sync.WaitGroup
	var admitted atomic.Int64
	guarded := int64(0)
	for caller := range 8 {
		callers.Go(func() {
			for range 500 {
				patience, cancel := context.WithTimeout(ctx, time.Duration(caller*caller)*10*time.Microsecond)
				if g.lockWithin(patience) {
					before := guarded
					runtime.Gosched()
					guarded = before + 1
					g.unlock()
					admitted.Add(1)
				}
				cancel()
			}
		})
	}
	callers.Wait()
	equal(t, []int64{guarded, int64(g.callers.Load())}, []int64{admitted.Load(), 0})
}
