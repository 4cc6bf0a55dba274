package seriatim

// A consumer keeps nothing between two requests. The server moves the consumer's stored position in the transaction that it hands out
// with the commits, so the position and the function's effects commit together or not at all. After any failure, also a commit in doubt,
// the next request therefore returns exactly the commits that have had no effect yet.

import (
	"context"
	"errors"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"
)

const (
	batchDefault        = 128
	rebuiltTablesMax    = 256
	reservedTablePrefix = "seriatim."
	noTicket            = "-" // the cursor of a client that knows pieces and tickets, and has no ticket to return
)

var errTooMuchWork error = errorf(ErrLost, "the consumer's work is too much for one transaction: its next attempt gets less")

// A ConsumeOption configures [DB.Consume]. Every [FeedOption] is one, and so are [SnapshotIsolation], [Lifetime], [Label],
// [Retries] and [Independent].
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

// Pieces lets a commit that is too much for one transaction arrive in pieces, as [TableTx.Piece] tells. All pieces have the commit's
// position, and each commits by itself. Without this option, [DB.Consume] fails at such a commit with [ErrInvalidArgument].
func Pieces() ConsumeOption {
	return consumerOption(func(c *consumer) error {
		c.filter.flags |= followFlagPieces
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

// BatchSize sets how many commits, or rows of the first copy, share one transaction at most. The default is 128. The server
// hands out fewer while the function is slow or its effects are large.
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
	cursor   string // for the next request
}

type piece struct {
	number uint64 // 0 for a whole commit
	isLast bool
}

// An assignment describes the work in one transaction of a consumer.
type assignment struct {
	piece  piece
	ticket string    // empty unless the server can make the work smaller
	ends   time.Time // the end of the lifetime, with which a ticket starts

	isTooSlow, isTooLarge atomic.Bool // Any goroutine of the function may set them.
}

func newAssignment(p piece, cursor string) *assignment {
	left, _, _ := strings.Cut(cursor, " ")
	ms, err := strconv.ParseUint(left, 10, 32)
	if err != nil {
		return &assignment{piece: p}
	}
	return &assignment{piece: p, ticket: cursor, ends: time.Now().Add(time.Duration(ms) * time.Millisecond)}
}

// needsLess reports whether the transaction cannot commit any more, and the next attempt can get less work.
func (a *assignment) needsLess(isTooLarge bool) bool {
	switch {
	case a == nil || a.ticket == "":
		return false
	case isTooLarge:
		a.isTooLarge.Store(true)
	case time.Until(a.ends) <= 0:
		a.isTooSlow.Store(true)
	}
	return a.wasTooMuch()
}

func (a *assignment) wasTooMuch() bool { return a.isTooLarge.Load() || a.isTooSlow.Load() }

// Piece tells the function of a [DB.Consume] with the option [Pieces] whether it has got only some of the changes and messages of a
// commit. The pieces of a commit have the same position, and are numbered from 1. Otherwise the number is 0.
func (tx *TableTx) Piece() (number int, isLast bool) {
	if tx.run.work == nil {
		return 0, false
	}
	return int(tx.run.work.piece.number), tx.run.work.piece.isLast
}

// A batchStart identifies the stored position at which a batch starts. The rows of a first copy may have any position, so the first
// row stands for the start of such a batch.
type batchStart struct {
	position, table, key string
	piece                uint64
}

func startOf(first Commit, p piece) batchStart {
	if first.IsCopy() && len(first.Changes) > 0 {
		return batchStart{table: first.Changes[0].Table, key: first.Changes[0].Key}
	}
	return batchStart{position: first.Position, piece: p.number}
}

// Consume calls fn for each commit of the feed, in order. What fn writes commits together with the position of the consumer that has
// this name, so each commit takes effect exactly once, also across crashes and with several processes. As in [DB.Run], fn may be called
// again for a commit. A new consumer first gets the existing rows, as commits for which [Commit.IsCopy] is true. A consumer never gets
// its own commits. It must keep its filter, and starts over after [DB.RemoveHolder] of its name. A commit that is too much
// for one transaction needs the option [Pieces].
//
// Consume outlasts outages of the server. It returns when the context ends, with an error that matches the context's; after [UntilIdle];
// with an error of fn; with a [*FeedError] if the feed cannot go on and the consumer lacks [Rebuilds]; or when one transaction has failed
// more often than [Retries] allows.
func (db *DB) Consume(ctx context.Context, name string, fn func(tx *TableTx, commit Commit) error, options ...ConsumeOption) error {
	c := &consumer{idle: Forever, batch: batchDefault, db: db, site: siteOf(fn), handle: fn, cursor: noTicket}
	if err := c.prepare(name, options); err != nil {
		return err
	} else if err := db.refuseNested(ctx, "Consume", c.options.independent); err != nil {
		return err
	}
	begin, tries := db.newBegin(c.site, &c.options), newAttempts(db.client, &c.options)
	outage := backoff(-1)
	var lastStart batchStart
	for lastWork := time.Now(); ; {
		if db.client.life.Err() != nil {
			return errClientClosed
		} else if ctx.Err() != nil {
			return db.client.stopped(ctx, nil)
		}
		tx, wait := db.newTx(ctx, &begin, &c.options), min(max(c.idle-time.Since(lastWork), 0), pollWaitMax)
		commits, err := c.receive(tx, wait)
		if err == nil && tx.pointer == 0 {
			if time.Since(lastWork) >= c.idle {
				return nil
			}
			tries = newAttempts(db.client, &c.options) // Another process has done the work that failed here, if any did.
			continue
		} else if isUnanswered(tx, err) {
			db.client.wait(ctx, db.client.life.Done(), time.Now().Add(outage.next()))
			continue
		} else if err != nil && !tx.advice.retry {
			return err
		}
		if len(commits) > 0 && startOf(commits[0], tx.run.work.piece) != lastStart {
			// The position has moved, so any failures were lost races with another process of this consumer.
			lastStart = startOf(commits[0], tx.run.work.piece)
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
			begin, tries = db.newBegin(c.site, &c.options), newAttempts(db.client, &c.options)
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
	var p piece
	at := place{cursor: c.cursor}
	err := c.follower.ask(&call, &at, followConsume, fields, func(d *decoder) {
		tx.conn, tx.pointer = call.conn, d.u64()
		if commits, p = d.commits(true); tx.pointer == 0 && len(commits) > 0 {
			d.fail("it has commits for a consumer, but no transaction")
		}
	})
	if at.cursor == c.cursor { // The reply had none.
		at.cursor = ""
	}
	if err == nil {
		c.cursor = noTicket
	}
	tx.id, tx.writes.used, tx.run.work = tx.pointer, true, newAssignment(p, at.cursor)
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
				if tx.run.work.needsLess(false) {
					return tx.refuse(errTooMuchWork)
				}
				err := c.handle(tx, commit)
				tx.run.callNumber.Add(1) // A goroutine that this call has left behind is no part of the next call.
				if err != nil || tx.err() != nil {
					return err
				}
			}
			return nil
		}, tries)
	}
	goesOn, isCounted, work := false, true, tx.run.work
	switch {
	case err == nil:
	case work.wasTooMuch() || work.ticket != "" && own && tx.advice.retry && errors.Is(err, ErrLost):
		if goesOn, isCounted = true, false; work.isTooLarge.Load() {
			c.cursor = work.ticket
		}
	case !own:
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
	conflict, ok := errors.AsType[*TableConflictError](err)
	return ok && strings.HasPrefix(conflict.Table, reservedTablePrefix)
}
