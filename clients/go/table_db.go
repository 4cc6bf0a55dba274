package seriatim

import (
	"context"
	"errors"
	"sync/atomic"
	"time"
)

// A DB is the tables of one database, reached through its table servers. It reconnects by itself, and is safe for concurrent use:
// all callers share one connection.
//
// Inside the function of a transaction on the same database, each call that reads or writes fails with [ErrInvalidArgument], unless it
// is [Independent].
type DB struct {
	*sharedDB
	isIndependent bool
}

// A sharedDB is what a DB has in common with its views.
type sharedDB struct {
	client  *Client
	runs    atomic.Uint64
	nesting *nesting

	working     context.Context // ends at StopWorkers
	stopWorkers context.CancelFunc
	isClosing   atomic.Bool
	takes       atomic.Int64  // of all workers, that may be at the server
	takesEnded  chan struct{} // a hint that takes has reached 0
}

// OpenTables returns a database once a table server has answered. The address, the options and the context are as for [Connect].
// List several table servers with commas between them, and the client goes on with the next when one fails.
func OpenTables(ctx context.Context, address string, options ...Option) (*DB, error) {
	client, err := newClient(ctx, address, options, true)
	if err != nil {
		return nil, err
	}
	return newDB(client), nil
}

func newDB(client *Client) *DB {
	db := &DB{sharedDB: &sharedDB{client: client, takesEnded: make(chan struct{}, 1)}}
	db.nesting = nestingOf(client.conn.Load().server.sequencer)
	db.working, db.stopWorkers = context.WithCancel(context.Background())
	return db
}

// Close closes the connection, which aborts the open transactions and snapshots. Calls in progress fail with [ErrClosed], or with
// [ErrUnknownOutcome] if they may have sent a commit. It always returns nil.
func (db *DB) Close() error {
	db.isClosing.Store(true)
	db.stopWorkers()
	// A job in a reply that is not read would wait for the end of its lease, and lose an attempt.
	for until := time.Now().Add(closeWait); db.takes.Load() > 0 && db.client.wait(db.client.life, db.takesEnded, until); {
	}
	return db.client.Close()
}

// A TableSnapshot reads all tables as of one moment, until it is closed or its [Lifetime] is over.
type TableSnapshot struct{ TableReader }

// Snapshot returns a snapshot with all commits so far. The options are [Lifetime], [Label], [Retries] and [Independent]. The context
// governs only this call.
func (db *DB) Snapshot(ctx context.Context, options ...TxOption) (*TableSnapshot, error) {
	o, err := newOptionsWithoutKey("Snapshot", options)
	if err != nil {
		return nil, err
	} else if o.serializable || o.snapshotIsolation {
		return nil, errorf(ErrInvalidArgument, "Serializable and SnapshotIsolation do not apply to Snapshot, which never conflicts: leave them out")
	} else if err := db.refuseNested(ctx, "Snapshot", o.independent); err != nil {
		return nil, err
	}
	var snapshot *TableSnapshot
	begin := func(tx *TableTx) error {
		call := db.client.newCall(ctx)
		tx.outlivesRun = true
		tx.begin.run, tx.begin.serializable = 0, false
		if err := tx.fail(&call, tx.sendWrites(&call, writePage{})); err != nil {
			return err
		}
		snapshot = newTableSnapshot(tx.conn, tx.pointer)
		tx.pointer = 0 // so that the run does not abort it
		return nil
	}
	if _, err = db.run(ctx, siteOf(begin), begin, &o); snapshot == nil {
		return nil, err
	}
	return snapshot, nil // even if the context has ended since: the caller has to close it
}

func newTableSnapshot(over *conn, pointer uint64) *TableSnapshot {
	return &TableSnapshot{TableReader{client: over.client, workspace: newWorkspace(), conn: over, pointer: pointer}}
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
	_, err := call.decideTables(&question{op: opTransaction, body: append(appendU64(nil, id), actionSettle)}, id)
	if errors.Is(err, ErrLost) {
		return NotCommitted, nil
	} else if OutcomeOf(err) == NotCommitted { // That is about the request, and not about the transaction.
		err = &UnknownOutcomeError{ID: id, cause: err}
	}
	return OutcomeOf(err), err
}

// A TableInfo describes a table, for [DB.Tables] and [DB.CreateTable].
type TableInfo struct {
	Name       string
	Counters   bool          // whether it holds counters
	TimeToLive time.Duration // 0 if its values do not expire
}

// Tables lists the tables.
func (db *DB) Tables(ctx context.Context) (tables []TableInfo, err error) {
	if err := db.refuseNested(ctx, "Tables", false); err != nil {
		return nil, err
	}
	call := db.client.newCall(ctx)
	d, _, err := call.askTables(&question{op: opTables}, 0)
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
