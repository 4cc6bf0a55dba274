package seriatim

import (
	"context"
	"errors"
	"testing"
	"time"
)

// The two ways in which a sequencer says that it is overloaded.
var overloads = map[string]func(asked){
	"refusal": func(begin asked) { begin.reply(4, 2) },
	"error":   func(begin asked) { begin.refuse(codeOverloaded) },
}

// The ways in which a table server says so.
var tableOverloads = map[string]func(asked){
	"again":       func(begin asked) { begin.reply(failureAgain, 1, 0, 0) },
	"unavailable": func(begin asked) { begin.reply(failureUnavailable, 1, 0, 0) },
	"error":       func(begin asked) { begin.refuse(codeOverloaded) },
}

func writeOne(tx *Tx) error { return tx.Write("a") }

// refusesUntilDeadline checks that a run whose every request is refused pauses between them, and ends at its deadline.
func (f *fake) refusesUntilDeadline(refuse func(asked), run func(context.Context) error) {
	brief, cancel := context.WithTimeout(ctx, 100*time.Millisecond)
	defer cancel()
	result := inBackground(func() error { return run(brief) })
	for requests := 0; ; requests++ {
		select {
		case begin := <-f.requests:
			refuse(begin)
		case err := <-result:
			is(f.t, err, ErrUnavailable, context.DeadlineExceeded)
			if requests > 25 { // The pauses after 25 refusals take 2 s on average.
				f.t.Fatalf("%d requests in 100 ms", requests)
			}
			return
		}
	}
}

func TestAnOverloadedBeginPausesUntilTheDeadline(t *testing.T) {
	for _, refuse := range overloads {
		f, client := fakeAndClient(t)
		f.refusesUntilDeadline(refuse, func(ctx context.Context) error { return client.Run(ctx, writeOne, Retries(0)) })
	}
	for _, refuse := range tableOverloads {
		f, db := fakeAndDB(t)
		f.refusesUntilDeadline(refuse, func(ctx context.Context) error { return db.Run(ctx, getOne) })
	}
}

func TestAnOverloadedBeginOfAChainCostsNoAttempt(t *testing.T) {
	for _, refuse := range overloads {
		f, client := fakeAndClient(t)
		chain := must(client.NewChain(Retries(0)))
		result := inBackground(func() error { return errors.Join(chain.Run(ctx, writeOne), chain.Run(ctx, writeOne)) })
		for range 2 {
			refuse(f.next(opBegin))
			f.next(opBegin).reply(f.begun(1, 1)...)
			commit, chained := f.next(opCommit), f.next(opBegin)
			equal(t, chained.flags, flagChained)
			refuse(chained)
			commit.reply(0, 1<<1)
		}
		check(t, <-result)
	}
}

func TestAnOverloadedTableBeginIsRepeated(t *testing.T) {
	for _, refuse := range tableOverloads {
		f, db := fakeAndDB(t)
		result := inBackground(func() error { return db.Run(ctx, getOne) })
		refuse(f.next(opTransaction))
		f.next(opTransaction).reply(tableReply(0)...)
		check(t, <-result)
	}
}

// The late reply has a lower pointer and an older snapshot than the client has seen by then.
func TestABeginMayBeAnsweredAfterLaterRequests(t *testing.T) {
	f, client := fakeAndClient(t)
	slow := inBackground(func() error { return client.Run(ctx, writeOne) })
	late, lateReply := f.next(opBegin), f.begun(1, 0)
	fast := inBackground(func() error { return client.Run(ctx, writeOne) })
	f.next(opBegin).reply(f.begun(1, 4)...)
	f.next(opCommit).reply(0, 5<<1)
	check(t, <-fast)
	late.reply(lateReply...)
	commit := f.next(opCommit)
	equal(t, commit.body[:8], lateReply[1:9])
	commit.reply(0, 6<<1)
	check(t, <-slow)
}

func TestALateChainedBeginIsReplacedAndAborted(t *testing.T) {
	f, client := fakeAndClient(t)
	chain := must(client.NewChain())
	result := inBackground(func() error { return errors.Join(chain.Run(ctx, writeOne), errOf(chain.Begin(ctx))) })
	f.next(opBegin).reply(f.begun(1, 0)...)
	f.next(opCommit).reply(0, 1<<1)
	late, lateReply := f.next(opBegin), f.begun(1, 1)
	f.next(opBegin).reply(f.begun(1, 1)...)
	check(t, <-result)
	late.reply(lateReply...)
	equal(t, f.next(opAbort).body, lateReply[1:9])
}
