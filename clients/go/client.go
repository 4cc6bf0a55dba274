package seriatim

import (
	"context"
	"crypto/rand"
	"fmt"
	"math"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

var errClientClosed error = errorf(ErrClosed, "the client takes no more calls")

// A Client is a session with one sequencer. It reconnects by itself, and is safe for concurrent use: all callers share one
// connection, and none waits for another's reply.
type Client struct {
	settings settings
	tables   bool   // it belongs to a DB, and its servers are table servers
	id       uint64 // of the session
	clock    clock
	route    *route
	session  session
	hotKeys  hotKeys
	stores   registrations

	unremoved    markedIDs // the transactions that may have written, and whose pointer was then withheld
	leasedInPart markedIDs // the batches of which a lease has lacked an unapplied part

	conn atomic.Pointer[conn]
	boot atomic.Uint64 // of the latest connection

	openTxs  openTxs
	requests requestPool
	timers   sync.Pool // not shared between clients: a timer belongs to its bubble of testing/synctest

	life       context.Context // ends at Close
	endLife    context.CancelFunc
	wakeUp     chan struct{} // for the keeper
	goroutines sync.WaitGroup
	closeOnce  sync.Once

	mu        sync.Mutex
	search    *search
	postponed map[ending]lifetime // the cleanups to send again
}

// Connect returns a client once a server has answered. The address is host:port, unix:PATH or a path with a slash. For a cluster,
// list its members with commas between them, or give a name that has all their addresses.
//
// If nothing listens at any address, Connect gives up after 1 s. To wait for a server that is starting, give ctx a deadline or
// pass [WithTimeout]. The context has no effect on the client after Connect has returned.
func Connect(ctx context.Context, address string, options ...Option) (*Client, error) {
	return newClient(ctx, address, options, false)
}

func newClient(ctx context.Context, address string, options []Option, tables bool) (*Client, error) {
	given, err := parseAddresses(address)
	if err != nil {
		return nil, err
	}
	settings, err := newSettings(options)
	if err != nil {
		return nil, err
	} else if settings.observeAttempt != nil && !tables {
		return nil, errorf(ErrInvalidArgument, "WithAttemptObserver is for tables: leave it out")
	}
	return startClient(ctx, given, settings, tables)
}

func startClient(ctx context.Context, given []address, settings settings, tables bool) (*Client, error) {
	var id [8]byte
	if _, err := rand.Read(id[:]); err != nil {
		return nil, fmt.Errorf("seriatim: cannot choose a session ID: %w", err)
	}
	c := &Client{settings: settings, tables: tables, id: le.Uint64(id[:]), route: newRoute(given, &settings)}
	c.wakeUp, c.search, c.postponed = make(chan struct{}, 1), newSearch(), map[ending]lifetime{}
	c.clock.origin = time.Now()
	c.openTxs.origin = c.clock.origin
	c.life, c.endLife = context.WithCancel(context.Background())
	k := &keeper{Client: c, expected: settings.sequencer}
	if _, hasDeadline := ctx.Deadline(); !hasDeadline && !settings.patient {
		k.giveUpAt = time.Now().Add(missingServerWait)
	}
	c.spawn(k.run)
	if _, err := c.ask(ctx, opPing, nil); err != nil {
		c.Close()
		return nil, err
	}
	return c, nil
}

// Close closes the connection, and returns once the client's goroutines have ended. Calls in progress fail with [ErrClosed], or
// with [ErrUnknownOutcome] if they may have sent a commit. The server ends open transactions after its grace period.
//
// Close first gives the aborts of abandoned transactions up to 250 ms to reach the server. It always returns nil.
func (c *Client) Close() error {
	c.closeOnce.Do(func() {
		c.flushCleanups()
		c.endLife()
		c.goroutines.Wait()
	})
	return nil
}

// String returns the client's addresses.
func (c *Client) String() string {
	var texts []string
	for _, given := range c.route.given {
		texts = append(texts, given.text)
	}
	return "seriatim.Client(" + strings.Join(texts, ",") + ")"
}

// Ping returns once the server has answered.
func (c *Client) Ping(ctx context.Context) error {
	d, err := c.ask(ctx, opPing, nil)
	return d.endWith(err)
}

// Timestamps returns the first of count consecutive numbers, which are unique and increase. They must not be used as versions.
func (c *Client) Timestamps(ctx context.Context, count int) (first uint64, err error) {
	if count < 0 {
		return 0, errorf(ErrInvalidArgument, "the number of timestamps is negative")
	}
	if uint64(count) > math.MaxUint32 {
		return 0, errorf(ErrBeginRefused, "cannot get 2^32 or more timestamps at once: ask for fewer")
	}
	call, before := c.newCall(ctx), c.session.known()
	for {
		d, err := call.ask(opTimestamps, appendVarint(nil, uint64(count)))
		if err != nil {
			return 0, err
		}
		first, err = d.pointers(uint64(count))
		if err = d.endWith(err); err == nil {
			return first, c.session.sawPointers(first, uint64(count), before)
		}
		if err = call.retry(err); err != nil {
			return 0, err
		}
	}
}

// Status returns the status of the transaction with this [Tx.ID].
func (c *Client) Status(ctx context.Context, id uint64) (Status, error) {
	return statusIn(c.ask(ctx, opStatus, appendU64(nil, id)))
}

// Settle resolves a commit in doubt. A transaction that is still open becomes invalid, so the status is final.
func (c *Client) Settle(ctx context.Context, id uint64) (Status, error) {
	status, err := statusIn(c.ask(ctx, opSettle, appendU64(nil, id)))
	if err != nil { // The doubt remains, so the caller must not take this for a reason to run the transaction again.
		return status, &UnknownOutcomeError{ID: id, cause: err}
	}
	return status, nil
}

// Abort ends a transaction, and returns its final status. [StateCommitted] means that the abort came too late. The ID does not show
// whether a write is left in a store, so the transaction becomes invalid.
func (c *Client) Abort(ctx context.Context, id uint64) (Status, error) {
	if _, err := c.Invalidate(ctx, id); err != nil {
		return Status{}, err
	}
	return c.Settle(ctx, id)
}

// AbortAfterRollback is [Client.Abort] for a caller who has removed all writes of the transaction. A write that remains in a store
// becomes visible. If [Tx.WritePointer] has withheld its pointer, the caller may have missed writes, and the call only settles it.
func (c *Client) AbortAfterRollback(ctx context.Context, id uint64) (Status, error) {
	if c.unremoved.contains(id) {
		return c.Settle(ctx, id)
	}
	return statusIn(c.endByID(ctx, opAbort, id))
}

// endByID does not know the transaction's lifetime, and assumes a long one.
func (c *Client) endByID(ctx context.Context, op opcode, id uint64) (decoder, error) {
	call := c.newCall(ctx)
	return call.end(op, id, lifetime{asked: time.Now(), length: longLifetime})
}

// Invalidate ends a transaction and keeps its writes invisible. It returns false if the transaction had already ended.
func (c *Client) Invalidate(ctx context.Context, id uint64) (ended bool, err error) {
	d, err := c.endByID(ctx, opInvalidate, id)
	if err != nil {
		return false, err
	}
	ended = d.flag()
	return ended, d.end()
}

func statusIn(d decoder, err error) (Status, error) {
	if err != nil {
		return Status{}, err
	}
	status := d.status()
	if d.end() != nil {
		return Status{}, d.err
	}
	return status, nil
}
