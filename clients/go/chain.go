package seriatim

import (
	"context"
	"sync"
	"time"
)

const (
	// spareAgeMax is the age at which a spare is replaced: its snapshot grows stale, and its lifetime is running.
	spareAgeMax = time.Second
	// spareWait bounds the wait for a spare's reply, which the server sends together with the commit's.
	spareWait = 50 * time.Millisecond
)

// A Chain runs back-to-back transactions. Each commit also begins the next transaction, which saves a round trip. Give each
// goroutine its own chain, and close it before a long pause.
//
// A transaction sees the chain's earlier commits. Its snapshot and its lifetime date from the previous commit, if that was less
// than a second ago, so it may miss other commits since. An error always concerns the caller's own transaction.
type Chain struct {
	client  *Client
	options txOptions

	mu     sync.Mutex
	closed bool
	spare  ticket // the begin that was sent with the last commit
	after  uint64 // the number of the chain's latest commit
}

// NewChain returns a chain whose transactions have these options. [Long], [Detached] and [Queue] are not allowed.
func (c *Client) NewChain(options ...TxOption) (*Chain, error) {
	o, err := newTxOptions(options)
	if err != nil {
		return nil, err
	}
	if o.long || o.detached || o.hasQueue {
		return nil, errorf(ErrInvalidArgument, "the transactions of a chain cannot be long, detached or queued")
	}
	return &Chain{client: c, options: o}, nil
}

// Begin is [Client.Begin] for the chain's next transaction.
func (ch *Chain) Begin(ctx context.Context) (*Tx, error) {
	return ch.begin(ctx, &ch.options.beginOptions)
}

// Run is [Client.Run] for the chain's next transaction.
func (ch *Chain) Run(ctx context.Context, fn func(tx *Tx) error) error {
	return ch.client.run(ctx, ch, fn, &ch.options)
}

// Close aborts the transaction that the last commit began. If the context ends first, the client does so in the background.
func (ch *Chain) Close(ctx context.Context) {
	if spare, _, _ := ch.take(true); arrived(ctx, spare) {
		call := ch.client.newCall(ctx)
		call.end(opAbort, spare.pointer(), spare.origin.life) // An error would look like that of the last commit.
	}
}

func (ch *Chain) begin(ctx context.Context, options *beginOptions) (tx *Tx, err error) {
	spare, after, closed := ch.take(false)
	if closed {
		return nil, errorf(ErrClosed, "the chain takes no more transactions")
	}
	if arrived(ctx, spare) {
		age := spareAgeMax
		if options.lifetime > 0 {
			age = min(age, options.lifetime/2)
		}
		// It lacks the commit if that succeeded only when it was sent again.
		usable := spare.view.csn >= after && time.Since(spare.sentAt) < age && !spare.conn.broken.Load()
		if usable && !options.hasQueue && ctx.Err() == nil {
			tx = ch.client.newTx(spare)
		} else {
			spare.abortUnused()
		}
	}
	if tx == nil {
		if tx, err = ch.client.begin(ctx, options); err != nil {
			return nil, err
		}
	}
	tx.chain = ch
	return tx, nil
}

func (ch *Chain) take(closing bool) (spare ticket, after uint64, closed bool) {
	ch.mu.Lock()
	defer ch.mu.Unlock()
	spare, ch.spare, ch.closed = ch.spare, ticket{}, ch.closed || closing
	return spare, ch.after, ch.closed
}

func (ch *Chain) isOpen() bool {
	ch.mu.Lock()
	defer ch.mu.Unlock()
	return !ch.closed
}

// offer keeps the spare of a commit that succeeded, and discards any other.
func (ch *Chain) offer(spare ticket, committed bool) {
	ch.mu.Lock()
	if committed && !ch.closed {
		spare, ch.spare = ch.spare, spare
	}
	ch.mu.Unlock()
	if spare.wasSent() && spare.giveUp() == seatTaken {
		spare.abortUnused()
	}
}

// sawCommit rules out a spare that lacks this commit, which may have brought none of its own.
func (ch *Chain) sawCommit(csn uint64) {
	ch.mu.Lock()
	defer ch.mu.Unlock()
	ch.after = max(ch.after, csn)
}

// arrived reports whether the spare has begun. If not, it is given up.
func arrived(ctx context.Context, spare ticket) bool {
	if !spare.wasSent() {
		return false
	}
	isFinished := spare.isFinished.Load() || spare.conn.client.wait(ctx, spare.wakeUp, time.Now().Add(spareWait))
	if !isFinished && spare.giveUp() != seatTaken {
		return false
	}
	if spare.err != nil {
		spare.abortUnused()
	}
	return spare.err == nil
}
