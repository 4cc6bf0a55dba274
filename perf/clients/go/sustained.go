package main

import (
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"time"
)

// A schedule gives the operations of all callers the times at which they are due.
type schedule struct {
	began time.Time
	rate  int64
	taken atomic.Int64
}

// newSchedule returns nil for the rate 0.
func newSchedule(measured window, rate int) *schedule {
	if rate == 0 {
		return nil
	}
	return &schedule{began: measured.began, rate: int64(rate)}
}

// await takes the next operation, sleeps until it is due, and returns that time.
func (s *schedule) await() time.Time {
	due := s.began.Add(time.Duration(s.taken.Add(1) * int64(time.Second) / s.rate))
	time.Sleep(time.Until(due))
	return due
}

// A timeline has the latencies of the operations that have finished in each second.
type timeline [][]time.Duration

func (t *timeline) add(second int, latencies ...time.Duration) {
	for len(*t) <= second {
		*t = append(*t, nil)
	}
	(*t)[second] = append((*t)[second], latencies...)
}

// json lists the first seconds, including any in which no operation has finished.
func (t timeline) json(seconds int) string {
	t.add(seconds)
	var listed []string
	for _, latencies := range t[:seconds] {
		slices.Sort(latencies)
		listed = append(listed, fmt.Sprintf(`{"operations":%d,"p99_us":%.0f}`, len(latencies), micros(latencies, 990)))
	}
	return "[" + strings.Join(listed, ",") + "]"
}

// micros returns a quantile of sorted latencies in microseconds, or 0 if there are none.
func micros(sorted []time.Duration, perThousand int) float64 {
	if len(sorted) == 0 {
		return 0
	}
	return float64(sorted[len(sorted)*perThousand/1000]) / float64(time.Microsecond)
}
