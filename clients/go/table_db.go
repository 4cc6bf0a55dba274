package seriatim

import (
	"context"
	"errors"
	"reflect"
	"sync/atomic"
	"time"
)

// A DB is the tables of one database, reached through its table servers. It reconnects by itself, and is safe for concurrent use:
// all callers share one connection.
type DB struct {
	client *Client
	runs   atomic.Uint64
}

// OpenTables returns a database once a table server has answered. The address, the options and the context are as for [Connect].
// List several table servers with commas between them, and the client goes on with the next when one fails.
func OpenTables(ctx context.Context, address string, options ...Option) (*DB, error) {
	client, err := newClient(ctx, address, options, true)
	if err != nil {
		return nil, err
	}
	return &DB{client: client}, nil
}

// Close closes the connection, which aborts the open transactions and snapshots. Calls in progress fail with [ErrClosed], or with
// [ErrUnknownOutcome] if they may have sent a commit. It always returns nil.
func (db *DB) Close() error { return db.client.Close() }

// Run runs fn in a transaction, and commits if fn returns nil. When Run returns nil, the commit is durable. If fn returns an error
// or panics, nothing is written, and the error or the panic reaches the caller. The error is wrapped only if [OutcomeOf] would
// otherwise be wrong for this transaction.
//
// After a conflict or another passing failure of the transaction, Run calls fn again with a new one, so the side effects of fn may
// happen several times. For that, fn must return nil or an error that wraps the failure. Run never retries after [ErrUnknownOutcome].
//
// The options are [Serializable], [Lifetime], [Label] and [Retries].
func (db *DB) Run(ctx context.Context, fn func(tx *TableTx) error, options ...TxOption) error {
	return db.run(ctx, reflect.ValueOf(fn).Pointer(), fn, options)
}

// RunValue is [DB.Run] for a function with a result. It returns that of the attempt that committed, or else the zero value.
func RunValue[T any](ctx context.Context, db *DB, fn func(tx *TableTx) (T, error), options ...TxOption) (T, error) {
	var value, zero T
	attempt := func(tx *TableTx) (err error) { value, err = fn(tx); return err }
	if err := db.run(ctx, reflect.ValueOf(fn).Pointer(), attempt, options); err != nil {
		return zero, err
	}
	return value, nil
}

// run takes the code of the caller's function as the site, by which the server remembers hot keys.
func (db *DB) run(ctx context.Context, site uintptr, fn func(*TableTx) error, options []TxOption) error {
	o, err := newTableOptions(options)
	if err != nil {
		return err
	} else if site == 0 {
		return errorf(ErrInvalidArgument, "the function is nil")
	}
	begin := tableBegin{serializable: o.serializable, lifetime: o.lifetime, label: o.label, site: uint64(site)}
	if o.retries > 0 {
		begin.run = db.runs.Add(1)
	}
	pauses := backoff(-1) // from 1 ms
	for c, attempt := db.client, 0; ; attempt++ {
		if c.life.Err() != nil {
			return errClientClosed
		} else if ctx.Err() != nil {
			return c.stopped(ctx, err)
		}
		tx := &TableTx{TableReader{client: c, turn: newGate(), begin: begin, writable: true, isRetry: attempt > 0}}
		var own bool
		if own, err = tx.runOnce(ctx, fn); err == nil || !own || !tx.advice.retry || attempt >= o.retries {
			return err
		}
		if !tx.advice.atOnce {
			c.wait(ctx, c.life.Done(), time.Now().Add(max(pauses.next(), tx.advice.pause)))
		}
	}
}

// Get is [TableReader.Get] on a new snapshot. It takes one round trip.
func (db *DB) Get(ctx context.Context, table, key string) ([]byte, error) {
	return only(db.GetMany(ctx, table, key))
}

// GetMany is [TableReader.GetMany] on a new snapshot. It takes one round trip for up to 4 096 keys and about 1 MiB.
func (db *DB) GetMany(ctx context.Context, table string, keys ...string) ([][]byte, error) {
	return RunValue(ctx, db, func(tx *TableTx) ([][]byte, error) {
		tx.begin = tableBegin{once: true}
		return tx.GetMany(ctx, table, keys...)
	})
}

// A TableSnapshot reads all tables as of one moment, until it is closed or its [Lifetime] is over.
type TableSnapshot struct{ TableReader }

// Snapshot returns a snapshot with all commits so far. The options are [Lifetime] and [Label]. The context governs only this call.
func (db *DB) Snapshot(ctx context.Context, options ...TxOption) (*TableSnapshot, error) {
	var snapshot *TableSnapshot
	err := db.Run(ctx, func(tx *TableTx) error {
		call := db.client.newCall(ctx)
		tx.begin.run, tx.begin.serializable = 0, false
		if err := tx.fail(&call, tx.sendWrites(&call, nil)); err != nil {
			return err
		}
		snapshot = newTableSnapshot(tx.conn, tx.pointer)
		tx.pointer = 0 // so that the run does not abort it
		return nil
	}, options...)
	if snapshot == nil {
		return nil, err
	}
	return snapshot, nil // even if the context has ended since: the caller has to close it
}

func newTableSnapshot(over *conn, pointer uint64) *TableSnapshot {
	return &TableSnapshot{TableReader{client: over.client, turn: newGate(), conn: over, pointer: pointer}}
}

// Close ends the snapshot and its scans, after a read that is in progress. It always returns nil.
func (s *TableSnapshot) Close() error {
	s.end()
	return nil
}

// Settle resolves the commit of an [UnknownOutcomeError]. [NotCommitted] is final. After an error the doubt remains.
func (db *DB) Settle(ctx context.Context, id uint64) (Outcome, error) {
	if id == 0 {
		return Unknown, errorf(ErrInvalidArgument, "no transaction has the ID 0")
	}
	call := db.client.newCall(ctx)
	err := call.decideTables(append(appendU64(nil, id), actionSettle), id)
	if errors.Is(err, ErrLost) {
		return NotCommitted, nil
	} else if OutcomeOf(err) == NotCommitted { // That is about the request, and not about the transaction.
		err = &UnknownOutcomeError{ID: id, cause: err}
	}
	return OutcomeOf(err), err
}

// A TableInfo describes a table.
type TableInfo struct {
	Name       string
	Counters   bool          // whether it holds counters
	TimeToLive time.Duration // 0 if its values do not expire
}

// Tables lists the tables.
func (db *DB) Tables(ctx context.Context) (tables []TableInfo, err error) {
	call := db.client.newCall(ctx)
	d, _, err := call.askTables(question{op: opTables}, 0)
	for ; err == nil && len(d.rest) > 0; err = d.err {
		table := TableInfo{Name: d.text(), Counters: d.flag()}
		if d.flag() {
			table.TimeToLive = d.duration()
		}
		tables = append(tables, table)
	}
	if err != nil {
		return nil, err
	}
	return tables, nil
}
