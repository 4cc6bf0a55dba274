package seriatim

import (
	"context"
	"runtime"
	"strings"
	"testing"
	"time"
)

// lengths returns the number of callers in the queue, and that of the pending requests.
func (c *conn) lengths() (queue, pending int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, req := range c.queue.requests {
		queue += req.callers
	}
	return queue, len(c.pending)
}

// blockWriter makes the server stop reading, and sends more than the sockets hold. It returns the way back.
func blockWriter(t *testing.T, f *fake, client *Client) (unblock func()) {
	_, before := client.conn.Load().lengths()
	f.deaf.Lock()
	large := inBackground(func() error { return errOf(client.ask(ctx, opStatus, make([]byte, bodyBytesMax))) })
	eventually(t, "the large request", func() bool { _, pending := client.conn.Load().lengths(); return pending == before+1 })
	return func() {
		f.deaf.Unlock()
		f.next(opStatus).reply()
		check(t, <-large)
	}
}

func TestAServerThatDoesNotReadHoldsUpNoCaller(t *testing.T) {
	f, client := fakeAndClient(t)
	tx := f.begin(client)
	unblock := blockWriter(t, f, client)
	brief, cancel := context.WithTimeout(ctx, 10*time.Millisecond)
	defer cancel()
	err := tx.Commit(brief)
	is(t, err, ErrUnavailable, context.DeadlineExceeded)
	equal(t, []Outcome{OutcomeOf(err), tx.Outcome()}, []Outcome{NotCommitted, NotCommitted})
	unblock()
	f.quiet(client) // The commit was withdrawn.
}

func TestEqualBeginsShareAFrameAndRetryAlone(t *testing.T) {
	f, client := fakeAndClient(t)
	unblock := blockWriter(t, f, client)
	ids := make(chan uint64, 6)
	for i, label := range []string{"a", "b", "a", "c", "b", "a"} {
		go func(label string) { ids <- must(client.Begin(ctx, Label(label))).ID() }(label)
		eventually(t, "the begin", func() bool { queue, _ := client.conn.Load().lengths(); return queue == i+1 })
	}
	unblock()
	frames := map[string]asked{}
	for len(frames) < 3 {
		begin := f.next(opBegin)
		frames[string(begin.body[1:])] = begin
	}
	frames["\x03\x01a"].reply(f.begun(3, 0)...)
	frames["\x01\x01c"].reply(f.begun(1, 0)...)
	frames["\x02\x01b"].reply(4, 2) // overloaded
	for _, again := range []asked{f.next(opBegin), f.next(opBegin)} {
		equal(t, string(again.body[1:]), "\x01\x01b")
		again.reply(f.begun(1, 0)...)
	}
	distinct := map[uint64]bool{}
	for i := 0; i < cap(ids); i++ {
		distinct[<-ids] = true
	}
	equal(t, len(distinct), cap(ids))
}

func TestAConnectionIsReplacedThoughItsCallerHasLeft(t *testing.T) {
	f, client := fakeAndClient(t, WithReplyTimeout(200*time.Millisecond))
	first := client.conn.Load()
	leaving, leave := context.WithCancel(ctx)
	result := inBackground(func() error { return errOf(client.Status(leaving, 1)) })
	f.next(opStatus)
	leave()
	is(t, <-result, context.Canceled)
	eventually(t, "the reply timeout", first.broken.Load)
	check(t, client.Ping(ctx))
}

func TestAnIdleTransactionLeavesASilentServer(t *testing.T) {
	first, second := newFake(t), newFake(t)
	second.down.Store(true) // Otherwise a stall of the machine could make the client start there.
	client := connect(t, first.address+","+second.address, WithSilenceTimeout(250*time.Millisecond), WithReplyTimeout(time.Minute))
	first.begin(client)
	second.down.Store(false)
	first.deaf.Lock()
	defer first.deaf.Unlock()
	second.next(opStatus)
}

func TestOnlyAClientThatSoonGivesUpAsksForALastingSession(t *testing.T) {
	for replyTimeout, wishes := range map[time.Duration][]byte{5 * time.Second: {4}, 6 * time.Second: nil} {
		f := newFake(t)
		client := connect(t, f.address, WithSilenceTimeout(time.Second), WithReplyTimeout(replyTimeout))
		equal(t, *f.hello.Load(), append(helloBody(client.id, nil, client.settings.label, ""), wishes...))
	}
}

func TestAnIdleTransactionPingsItsOnlyServer(t *testing.T) {
	f := newFake(t)
	client := connect(t, f.address, WithSilenceTimeout(50*time.Millisecond), WithReplyTimeout(time.Second))
	f.begin(client)
	accepted := f.accepted.Load()
	f.deaf.Lock()
	defer f.deaf.Unlock()
	eventually(t, "a new connection", func() bool { return f.accepted.Load() > accepted })
}

func TestAQueuedBeginWaitsForHalfOfItsLifetime(t *testing.T) {
	f, client := fakeAndClient(t)
	result := inBackground(func() error { return errOf(client.Begin(ctx, Queue("a"), Lifetime(200*time.Millisecond))) })
	begin := f.next(opBegin)
	equal(t, append([]byte{begin.flags}, begin.body[:9]...), append(appendU64([]byte{flagQueued}, ChangeID("a")), 100))
	begin.reply(f.begun(1, 0)...)
	check(t, <-result)
}

func TestCloseDeliversTheAbortsThatAreUnderWay(t *testing.T) {
	f, client := fakeAndClient(t)
	tx := f.begin(client)
	check(t, tx.Rollback(cancelled))
	check(t, client.Close())
	equal(t, f.next(opAbort).body, appendU64(nil, tx.ID()))
}

func TestCloseEndsCallsAndGoroutines(t *testing.T) {
	f, client := fakeAndClient(t)
	waiting := inBackground(func() error { return errOf(client.Status(ctx, 1)) })
	f.next(opStatus)
	check(t, client.Close())
	is(t, <-waiting, ErrClosed)
	is(t, client.Ping(ctx), ErrClosed)
	check(t, client.Close())
	eventually(t, "the goroutines to exit", func() bool {
		stacks := make([]byte, 1<<20)
		return !strings.Contains(string(stacks[:runtime.Stack(stacks, true)]), "seriatim.(*Client)")
	})
}
