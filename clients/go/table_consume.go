package seriatim

// A consumer keeps nothing between two requests. The server moves the consumer's stored position in the transaction that it hands out
// with the commits, so the position and the function's effects commit together or not at all. After any failure, also a commit in doubt,
// the next request therefore returns exactly the commits that have had no effect yet.

import (
	"context"
	"errors"
	"slices"
	"strings"
	"time"
)

const (
	batchDefault        = 128
	rebuiltTablesMax    = 256
	reservedTablePrefix = "seriatim."
)

// A ConsumeOption configures [DB.Consume]. Every [FeedOption] is one, and so are [Serializable], [Lifetime], [Label], [Retries]
// and [Independent].
type ConsumeOption interface {
	configure(*consumer) error
	configureWorker(*worker) error // so that UntilIdle is a WorkOption too
}

type consumerOption func(*consumer) error

func (o consumerOption) configure(c *consumer) error { return o(c) }
func (o FeedOption) configure(c *consumer) error     { return c.filter.apply(o) }

func (o TxOption) configure(c *consumer) error {
	c.txOptions = append(c.txOptions, o)
	return nil
}

// NoCopy starts a new consumer at the end of the feed, without a copy of the rows that exist.
func NoCopy() ConsumeOption {
	return consumerOption(func(c *consumer) error {
		c.filter.flags |= followFlagNoCopy
		return nil
	})
}

// Rebuilds names tables that hold nothing but this consumer's effects. If the feed cannot go on, the server empties these tables, and
// the consumer starts over with a first copy instead of returning a [FeedError]. A new consumer is refused while one of them has rows.
func Rebuilds(tables ...string) ConsumeOption {
	return consumerOption(func(c *consumer) error {
		for _, table := range tables {
			if err := checkKeys(table); err != nil {
				return err
			}
		}
		if c.rebuilt = append(c.rebuilt, tables...); len(c.rebuilt) > rebuiltTablesMax {
			return errorf(ErrInvalidArgument, "a consumer rebuilds at most %d tables: use several consumers", rebuiltTablesMax)
		}
		return nil
	})
}

// UntilIdle makes [DB.Consume] return nil once nothing has come for this long. With 0 it returns as soon as it has caught up.
// Likewise, [DB.Work] returns nil once no job has been due for this long.
func UntilIdle(d time.Duration) ConsumeOption { return idleOption(d) }

type idleOption time.Duration

func (o idleOption) configure(c *consumer) error { return o.storeIn(&c.idle) }

func (o idleOption) storeIn(idle *time.Duration) error {
	if *idle = time.Duration(o); o < 0 {
		return errorf(ErrInvalidArgument, "the idle time is negative")
	}
	return nil
}

// BatchSize sets how many commits, or rows of the first copy, share one transaction at most. The default is 128.
func BatchSize(n int) ConsumeOption {
	return consumerOption(func(c *consumer) error {
		if c.batch = n; n < 1 {
			return errorf(ErrInvalidArgument, "the batch size must be at least 1")
		}
		return nil
	})
}

type consumer struct {
	filter    feedFilter
	txOptions []TxOption
	idle      time.Duration
	batch     int
	rebuilt   []string

	db       *DB
	follower Follower // for its requests only
	options  txOptions
	site     uintptr
	handle   func(*TableTx, Commit) error
}

// A batchStart identifies the stored position at which a batch starts. The rows of a first copy may have any position, so the first
// row stands for the start of such a batch.
type batchStart struct{ position, table, key string }

func startOf(first Commit) batchStart {
	if first.IsCopy() && len(first.Changes) > 0 {
		return batchStart{table: first.Changes[0].Table, key: first.Changes[0].Key}
	}
	return batchStart{position: first.Position}
}

// Consume calls fn for each commit of the feed, in order. What fn writes commits together with the position of the consumer that has
// this name, so each commit takes effect exactly once, also across crashes and with several processes. As in [DB.Run], fn may be called
// again for a commit. A new consumer first gets the existing rows, as commits for which [Commit.IsCopy] is true. A consumer never gets
// its own commits. It must keep its filter, and starts over after [DB.RemoveHolder] of its name.
//
// Consume outlasts outages of the server. It returns when the context ends, with an error that matches the context's; after [UntilIdle];
// with an error of fn; with a [*FeedError] if the feed cannot go on and the consumer lacks [Rebuilds]; or when one transaction has failed
// more often than [Retries] allows. Inside the function of a transaction it fails with [ErrInvalidArgument], unless it is [Independent].
func (db *DB) Consume(ctx context.Context, name string, fn func(tx *TableTx, commit Commit) error, options ...ConsumeOption) error {
	c := &consumer{idle: Forever, batch: batchDefault, db: db, site: siteOf(fn), handle: fn}
	if err := c.prepare(name, options); err != nil {
		return err
	} else if !c.options.independent && db.nesting.isInside(ctx) {
		return nestedCallError("Consume", "call it before or after the transaction")
	}
	begin, tries := db.newBegin(c.site, c.options), newAttempts(db.client, c.options)
	outage := backoff(-1)
	var lastStart batchStart
	for lastWork := time.Now(); ; {
		if db.client.life.Err() != nil {
			return errClientClosed
		} else if ctx.Err() != nil {
			return db.client.stopped(ctx, nil)
		}
		tx, wait := db.newTx(ctx, begin, c.options), min(max(c.idle-time.Since(lastWork), 0), pollWaitMax)
		commits, err := c.receive(tx, wait)
		if err == nil && tx.pointer == 0 {
			if time.Since(lastWork) >= c.idle {
				return nil
			}
			tries = newAttempts(db.client, c.options) // Another process has done the work that failed here, if any did.
			continue
		} else if isUnanswered(tx, err) {
			db.client.wait(ctx, db.client.life.Done(), time.Now().Add(outage.next()))
			continue
		} else if err != nil && !tx.advice.retry {
			return err
		}
		if len(commits) > 0 && startOf(commits[0]) != lastStart {
			// The position has moved, so any failures were lost races with another process of this consumer.
			lastStart = startOf(commits[0])
			tries.forgive()
		}
		hasCommitted, err := c.attempt(tx, commits, err, &tries)
		if err != nil {
			return err
		}
		if len(commits) > 0 {
			lastWork = time.Now()
		}
		if outage = backoff(-1); hasCommitted {
			begin, tries = db.newBegin(c.site, c.options), newAttempts(db.client, c.options)
		}
	}
}

func (c *consumer) prepare(name string, options []ConsumeOption) (err error) {
	if c.handle == nil {
		return errorf(ErrInvalidArgument, "the function is nil")
	} else if err := checkHolder(name); err != nil {
		return err
	}
	for _, option := range options {
		if option == nil {
			return errorf(ErrInvalidArgument, "an option is nil")
		} else if err := option.configure(c); err != nil {
			return err
		}
	}
	if c.options, err = newOptionsWithoutKey("Consume", c.txOptions); err != nil {
		return err
	}
	c.follower.holder = name
	c.follower.filter, err = c.filter.encode()
	return err
}

// receive asks for work. If there is any, the transaction has a pointer afterwards.
func (c *consumer) receive(tx *TableTx, wait time.Duration) (commits []Commit, _ error) {
	call, timeLeft := c.db.client.newWaitingCall(tx.run.ctx, wait)
	fields := func() []byte {
		b := appendVarint(append(tx.begin.append(nil), timeLeft()...), uint64(c.batch))
		for _, table := range c.rebuilt {
			b = appendText(b, table)
		}
		return b
	}
	err := c.follower.ask(&call, &place{}, followConsume, fields, func(d *decoder) {
		tx.conn, tx.pointer = call.conn, d.u64()
		if commits = d.commits(true); tx.pointer == 0 && len(commits) > 0 {
			d.fail("it has commits for a consumer, but no transaction")
		}
	})
	tx.id, tx.writes.used = tx.pointer, true
	// A commit without content only moves the position past what the filter has left out.
	return slices.DeleteFunc(commits, func(c Commit) bool { return len(c.Changes)+len(c.Messages) == 0 }), tx.fail(&call, err)
}

// attempt processes one reply, or the failure that came in its place. It returns whether the transaction has committed, and the error
// that ends the consumer, if any.
func (c *consumer) attempt(tx *TableTx, commits []Commit, err error, tries *attempts) (hasCommitted bool, _ error) {
	tries.begin()
	own := true
	if err == nil {
		own, err = c.db.runAttempt(tx, func(tx *TableTx) error {
			for _, commit := range commits {
				if err := c.handle(tx, commit); err != nil || tx.err() != nil {
					return err
				}
			}
			return nil
		}, tries)
	}
	goesOn, isCounted := false, true
	switch {
	case err == nil || !own:
	case isUnanswered(tx, err) || OutcomeOf(err) == Unknown || isRivalConflict(err):
		goesOn, isCounted = true, false
	case tx.advice.retry:
		goesOn, err = tries.afterPassingFailure(tx, err)
	}
	c.db.observe(tx, tries, err, goesOn)
	if err == nil {
		return true, nil
	} else if !goesOn {
		return false, err
	}
	if !isCounted {
		tries.uncounted++
	}
	tries.pause(tx.run.ctx, tx.advice)
	return false, nil
}

// isUnanswered reports whether a call has failed because no server has answered it within the client's timeout.
func isUnanswered(tx *TableTx, err error) bool {
	return tx.hadClientTimeout && errors.Is(err, ErrUnavailable) && errors.Is(err, context.DeadlineExceeded)
}

// isRivalConflict reports whether another process has moved the consumer's position first. Only that is kept in a reserved table.
// If both processes have also written the same key, the conflict may name that key instead, and only the next batchStart shows the race.
func isRivalConflict(err error) bool {
	var conflict *TableConflictError
	return errors.As(err, &conflict) && strings.HasPrefix(conflict.Table, reservedTablePrefix)
}
