package goroutine

import (
	"runtime"
	"sync"
	"testing"
)

func atDepth(depth int, current func() ID) ID {
	if depth == 0 {
		return current()
	}
	return atDepth(depth-1, current)
}

func TestLivingGoroutinesHaveDistinctAndStableIDs(t *testing.T) {
	const count = 200
	for name, current := range map[string]func() ID{"Current": Current, "Number": func() ID { return ID(Number()) }} {
		var seen sync.Map
		var started, ended sync.WaitGroup
		started.Add(count)
		for range count {
			ended.Go(func() {
				id := current()
				if _, isTaken := seen.LoadOrStore(id, nil); isTaken {
					t.Errorf("%s gives two goroutines the ID %d", name, id)
				}
				started.Done()
				started.Wait()
				runtime.Gosched()
				if later := atDepth(1000, current); later != id { // The stack has moved, and the thread may be another.
					t.Errorf("%s has changed from %d to %d", name, id, later)
				}
			})
		}
		ended.Wait()
	}
}
