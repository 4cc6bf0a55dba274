package seriatim

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"testing"
	"time"
)

// seated starts a call while the writer is blocked, and returns once the call is in the queue. So the test knows the order of seats.
func seated(t *testing.T, client *Client, call func() error) <-chan error {
	t.Helper()
	before, _ := client.conn.Load().lengths()
	result := inBackground(call)
	eventually(t, "the call", func() bool { queue, _ := client.conn.Load().lengths(); return queue == before+1 })
	return result
}

func seatedCommit(t *testing.T, ctx context.Context, tx *Tx) <-chan error {
	t.Helper()
	return seated(t, tx.client, func() error { return tx.Commit(ctx) })
}

// writers begins transactions that each write one key.
func (f *fake) writers(client *Client, keys ...string) (all []*Tx) {
	for _, key := range keys {
		tx := f.begin(client)
		check(f.t, tx.Write(key))
		all = append(all, tx)
	}
	return all
}

func itemsOf(all ...*Tx) (body []byte) {
	for _, tx := range all {
		body = append(body, tx.changes.commitItem(tx.pointer, 0)...)
	}
	return body
}

// commitTogether returns the one frame of the transactions' commits, and the result of each.
func (f *fake) commitTogether(client *Client, all ...*Tx) (commit asked, results []<-chan error) {
	f.t.Helper()
	unblock := blockWriter(f.t, f, client)
	for _, tx := range all {
		results = append(results, seatedCommit(f.t, ctx, tx))
	}
	unblock()
	commit = f.next(opCommit)
	equal(f.t, commit.body, itemsOf(all...))
	return commit, results
}

func TestCommitsShareAFrameAndGetTheirOwnOutcomes(t *testing.T) {
	f, client := fakeAndClient(t)
	txs := f.writers(client, "a", "b", "c", "d")
	commit, results := f.commitTogether(client, txs...)
	conflict := append(appendU64(append(appendU64(appendU64([]byte{1}, txs[1].pointer), ChangeID("b")), 9), 0), 0)
	overloaded := []byte{7, 3}
	commit.reply(bytes.Join([][]byte{{0, 20 << 1}, conflict, overloaded, {0, 1 << 1}}, nil)...)
	again := f.next(opCommit)
	equal(t, again.body, itemsOf(txs[2]))
	again.reply(0, 30<<1)
	equal[error](t, <-results[1], &ConflictError{Key: "b", ChangeID: ChangeID("b"), CSN: 9})
	check(t, errors.Join(<-results[0], <-results[2], <-results[3]))
	equal(t, []uint64{txs[0].CSN(), txs[2].CSN(), txs[3].CSN()}, []uint64{20, 30, 21})
}

func TestDeniedCommitsAreRepeatedAlone(t *testing.T) {
	f, client := fakeAndClient(t)
	txs := f.writers(client, "a", "b")
	commit, results := f.commitTogether(client, txs...)
	unblock := blockWriter(t, f, client)
	commit.refuse(codeOverloaded)
	eventually(t, "the repetitions", func() bool { queue, _ := client.conn.Load().lengths(); return queue == 2 })
	unblock()
	for range txs {
		again := f.next(opCommit)
		equal(t, len(again.body), len(itemsOf(txs[0])))
		again.reply(0, 2)
	}
	check(t, errors.Join(<-results[0], <-results[1]))
}

func TestEachCommitOfALostFrameIsResolved(t *testing.T) {
	f, client := fakeAndClient(t)
	txs := f.writers(client, "committed", "aborted")
	commit, results := f.commitTogether(client, txs...)
	commit.socket.Close()
	f.next(opStatus) // The client looks for the leader.
	statuses := map[uint64][]byte{txs[0].pointer: {byte(StateCommitted), 7}, txs[1].pointer: {byte(StateAborted)}}
	for range txs {
		again := f.next(opCommit)
		const notInProgress = 4
		pointer := le.Uint64(again.body)
		again.reply(append(appendU64([]byte{notInProgress}, pointer), statuses[pointer]...)...)
	}
	check(t, <-results[0])
	is(t, <-results[1], ErrNotInProgress)
	equal(t, []any{txs[0].CSN(), txs[1].Outcome()}, []any{uint64(7), NotCommitted})
}

func TestAMalformedReplyLeavesAllItsCommitsInDoubt(t *testing.T) {
	for _, reply := range [][]byte{{0, 2}, {0, 2, 0, 2, 0, 2}} { // one outcome too few, and one too many
		f, client := fakeAndClient(t)
		commit, results := f.commitTogether(client, f.writers(client, "a", "b")...)
		commit.reply(reply...)
		is(t, <-results[0], ErrUnknownOutcome)
		is(t, <-results[1], ErrUnknownOutcome)
	}
}

func TestCancelledCommitsLeaveTheirFrameToTheOthers(t *testing.T) {
	f, client := fakeAndClient(t)
	txs := f.writers(client, "before the send", "after it", "never")
	early, cancelEarly := context.WithCancel(ctx)
	late, cancelLate := context.WithCancel(ctx)
	unblock := blockWriter(t, f, client)
	withdrawn, abandoned, stays := seatedCommit(t, early, txs[0]), seatedCommit(t, late, txs[1]), seatedCommit(t, ctx, txs[2])
	cancelEarly()
	equal(t, OutcomeOf(<-withdrawn), NotCommitted)
	unblock()
	commit := f.next(opCommit)
	equal(t, commit.body, itemsOf(txs[1:]...))
	cancelLate()
	is(t, <-abandoned, ErrUnknownOutcome, context.Canceled)
	commit.reply(0, 5<<1, 0, 1<<1)
	check(t, <-stays)
	equal(t, txs[2].CSN(), 6)
}

func TestCancelledBeginsLeaveNoTransactionOpen(t *testing.T) {
	f, client := fakeAndClient(t)
	early, cancelEarly := context.WithCancel(ctx)
	late, cancelLate := context.WithCancel(ctx)
	unblock := blockWriter(t, f, client)
	var tx *Tx
	withdrawn := seated(t, client, func() error { return errOf(client.Begin(early)) })
	stays := seated(t, client, func() (err error) { tx, err = client.Begin(ctx); return err })
	abandoned := seated(t, client, func() error { return errOf(client.Begin(late)) })
	cancelEarly()
	is(t, <-withdrawn, context.Canceled)
	unblock()
	begin, first := f.next(opBegin), f.pointer
	equal(t, begin.body[1], 2)
	cancelLate()
	is(t, <-abandoned, context.Canceled)
	begin.reply(f.begun(2, 0)...)
	check(t, <-stays)
	equal(t, tx.ID(), first)
	equal(t, f.next(opAbort).body, appendU64(nil, first+1))
	f.quiet(client)
}

// A silentDeadline is a context whose deadline only the client's own timer can notice, as with the client's timeout.
type silentDeadline struct {
	context.Context
	at time.Time
}

func (c silentDeadline) Deadline() (time.Time, bool) { return c.at, true }

func endsIn(d time.Duration) context.Context { return silentDeadline{ctx, time.Now().Add(d)} }

func TestEachCallerOfAFrameHasItsOwnDeadline(t *testing.T) {
	f, client := fakeAndClient(t)
	txs := f.writers(client, "patient", "brief")
	unblock := blockWriter(t, f, client)
	patient := seatedCommit(t, ctx, txs[0])
	// Another request, for which the alarm must be set again after it has rung.
	status := inBackground(func() error { return errOf(client.Status(endsIn(5*alarmLead), 1)) })
	brief := endsIn(3 * alarmLead)
	is(t, txs[1].Commit(brief), ErrUnavailable, context.DeadlineExceeded)
	deadline, _ := brief.Deadline()
	equal(t, time.Now().Before(deadline), false)
	is(t, <-status, ErrUnavailable)
	unblock()
	commit := f.next(opCommit)
	equal(t, commit.body, itemsOf(txs[0]))
	commit.reply(0, 2)
	check(t, <-patient)
}

// Whenever the alarm goes off, it searches all requests under the connection's lock, so many short deadlines would leave no time for calls.
func TestANearDeadlineDoesNotSetTheAlarm(t *testing.T) {
	f, client := fakeAndClient(t)
	f.begin(client)
	alarmTime := func() instant {
		conn := client.conn.Load()
		conn.mu.Lock()
		defer conn.mu.Unlock()
		return conn.alarm.at
	}
	before := alarmTime()
	is(t, errOf(client.Status(endsIn(alarmLead/4), 1)), ErrUnavailable, context.DeadlineExceeded)
	equal(t, alarmTime(), before)
}

func TestChainsShareTheBeginAfterTheirCommits(t *testing.T) {
	f, client := fakeAndClient(t)
	var chains []*Chain
	var txs []*Tx
	for len(chains) < 4 {
		chain := must(client.NewChain())
		begun := inBackground(func() error { txs = append(txs, must(chain.Begin(ctx))); return nil })
		f.next(opBegin).reply(f.begun(1, 0)...)
		check(t, <-begun)
		chains = append(chains, chain)
	}
	plain := f.begin(client)
	early, cancelEarly := context.WithCancel(ctx)
	late, cancelLate := context.WithCancel(ctx)
	unblock := blockWriter(t, f, client)
	withdrawn, first := seatedCommit(t, early, txs[0]), seatedCommit(t, ctx, txs[1])
	unchained := seatedCommit(t, ctx, plain)
	abandoned, last := seatedCommit(t, late, txs[2]), seatedCommit(t, ctx, txs[3])
	cancelEarly()
	is(t, <-withdrawn, context.Canceled)
	unblock()
	commit, begin, spares := f.next(opCommit), f.next(opBegin), f.pointer
	equal(t, []any{commit.body, begin.flags, begin.body[1]}, []any{itemsOf(txs[1:]...), byte(flagChained), byte(3)})
	f.next(opCommit).reply(0, 2)
	cancelLate()
	is(t, <-abandoned, ErrUnknownOutcome)
	begin.reply(f.begun(3, 3)...)
	commit.reply(0, 2, 0, 2, 0, 2)
	check(t, errors.Join(<-unchained, <-first, <-last))
	equal(t, f.next(opAbort).body, appendU64(nil, spares+1))
	equal(t, []uint64{must(chains[1].Begin(ctx)).ID(), must(chains[3].Begin(ctx)).ID()}, []uint64{spares, spares + 2})
	f.quiet(client)
}

func TestSharedFramesKeepToTheLimits(t *testing.T) {
	commit := func(bytes int) question { return question{op: opCommit, body: make([]byte, bytes)} }
	begin, chained := question{op: opBegin}, question{op: opCommit, body: []byte{0}, chains: true}
	const half = sharedBytesMax / 2
	for _, c := range []struct {
		bodyBytesMax uint32
		questions    []question
		seats        string
	}{
		{bodyBytesMax, []question{commit(half), commit(half), commit(1), commit(sharedBytesMax), commit(1)}, "[2 2 1]"},
		{100, []question{commit(50), commit(50), commit(50)}, "[2 1]"},
		{100, []question{begin, commit(1), begin, commit(1), begin, commit(1)}, "[2 3 1]"},
		{100, []question{chained, chained, chained}, "[2 1]"},
	} {
		var queue sendQueue
		for i := range c.questions {
			queue.seat(&c.questions[i], &welcome{bodyBytesMax: c.bodyBytesMax, beginsMax: 2}, nil)
		}
		var seats []int
		for _, req := range queue.requests {
			seats = append(seats, len(req.seats))
		}
		equal(t, fmt.Sprint(seats), c.seats)
	}
}

// This gives the race detector callers that leave at every stage of a shared request.
func TestImpatientCallersLeaveNoTransactionOpen(t *testing.T) {
	client := connect(t, realServer(t), WithTimeout(time.Minute), WithReplyTimeout(time.Minute))
	var results []<-chan error
	for caller := range 32 {
		chain := must(client.NewChain())
		results = append(results, inBackground(func() error {
			defer chain.Close(ctx)
			for round := range 20 {
				patience := endsIn(time.Duration(round*caller) * 10 * time.Microsecond)
				if caller%4 == 0 {
					patience = ctx
				}
				tx, err := chain.Begin(patience)
				if err == nil {
					if err = tx.Commit(patience); OutcomeOf(err) == Unknown {
						must(tx.Settle(ctx))
					}
					tx.Rollback(ctx)
				}
				if err != nil && patience == ctx {
					return err
				}
			}
			return nil
		}))
	}
	for _, result := range results {
		check(t, <-result)
	}
	eventually(t, "the aborts", func() bool { return must(client.State(ctx)).Open == 0 })
	equal(t, client.conn.Load().waking.Load(), 0)
}
