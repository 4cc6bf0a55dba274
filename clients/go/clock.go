package seriatim

import (
	"math"
	"time"
)

// An instant is a reading of a client's clock. Every call needs a few. They cost half as much as time.Now, which also reads the wall
// clock, and take a third of the space.
type instant int64

// never is later than every other instant.
const never instant = math.MaxInt64

// add saturates, because a timeout may be as long as a Duration can be.
func (i instant) add(d time.Duration) instant {
	if d > 0 && i > never-instant(d) {
		return never
	}
	return i + instant(d)
}

func (i instant) since(earlier instant) time.Duration { return time.Duration(i - earlier) }

// A clock is monotonic. Each client has its own, because the time in a bubble of testing/synctest is not that outside.
type clock struct{ origin time.Time }

func (c *clock) now() instant { return instant(time.Since(c.origin)) }

// instantOf takes the deadline of a context. The result is at least 0, so that its distance from now cannot overflow.
func (c *clock) instantOf(t time.Time) instant {
	if isMonotonic := t != t.Round(0); isMonotonic {
		return max(instant(t.Sub(c.origin)), 0)
	}
	left := time.Until(t)
	return max(c.now().add(left), 0)
}

func (c *clock) until(i instant) time.Duration { return i.since(c.now()) }

// timeOf returns a time that is fit for comparisons with time.Now, but not for display: the wall clock may have been set since the origin.
func (c *clock) timeOf(i instant) time.Time { return c.origin.Add(time.Duration(i)) }
