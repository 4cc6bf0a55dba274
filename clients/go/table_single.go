package seriatim

// The calls of a DB that need no function. Each is a transaction of its own.

import (
	"context"
	"time"
)

// readOnce runs a read in a transaction that the server ends with its reply.
func (db *DB) readOnce(ctx context.Context, method string, read func(*TableTx) error) error {
	if err := db.refuseNested(ctx, method, false); err != nil {
		return err
	}
	_, err := db.run(ctx, siteOf(read), read, &txOptions{retries: tableRetries, isLoneRead: true})
	return err
}

// readValueOnce is readOnce for a read with a result.
func readValueOnce[T any](ctx context.Context, db *DB, method string, read func(*TableTx) (T, error)) (T, error) {
	var value, zero T
	if err := db.readOnce(ctx, method, func(tx *TableTx) (err error) { value, err = read(tx); return err }); err != nil {
		return zero, err
	}
	return value, nil
}

// Get is [TableReader.Get] on a new snapshot. It takes one round trip.
func (db *DB) Get(ctx context.Context, table, key string) ([]byte, error) {
	return readValueOnce(ctx, db, "Get", func(tx *TableTx) ([]byte, error) { return tx.Get(ctx, table, key) })
}

// GetMany is [TableReader.GetMany] on a new snapshot. It takes one round trip for up to 4 096 keys and about 1 MiB.
func (db *DB) GetMany(ctx context.Context, table string, keys ...string) ([][]byte, error) {
	return readValueOnce(ctx, db, "GetMany", func(tx *TableTx) ([][]byte, error) { return tx.GetMany(ctx, table, keys...) })
}

// Counter is [TableReader.Counter] on a new snapshot.
func (db *DB) Counter(ctx context.Context, table, key string) (int64, error) {
	return readValueOnce(ctx, db, "Counter", func(tx *TableTx) (int64, error) { return tx.Counter(ctx, table, key) })
}

// Counters is [TableReader.Counters] on a new snapshot.
func (db *DB) Counters(ctx context.Context, table string, keys ...string) ([]int64, error) {
	return readValueOnce(ctx, db, "Counters", func(tx *TableTx) ([]int64, error) { return tx.Counters(ctx, table, keys...) })
}

// Read is [TableReader.Read] on a new snapshot.
func (db *DB) Read(ctx context.Context, query *Query) error { return db.read(ctx, "Read", query) }

func (db *DB) read(ctx context.Context, method string, query *Query) error {
	return db.readOnce(ctx, method, func(tx *TableTx) error { return tx.Read(ctx, query) })
}

// Scan returns all entries of a range from a new snapshot. For a range that is too large for memory, scan a [DB.Snapshot].
func (db *DB) Scan(ctx context.Context, table string, options ...ScanOption) ([]Entry, error) {
	var q Query
	return q.Scan(table, options...).after(db.read(ctx, "Scan", &q))
}

// Keys is [TableReader.Keys] on a new snapshot.
func (db *DB) Keys(ctx context.Context, table string, options ...ScanOption) ([]string, error) {
	var q Query
	return q.Keys(table, options...).after(db.read(ctx, "Keys", &q))
}

// Count is [TableReader.Count] on a new snapshot.
func (db *DB) Count(ctx context.Context, table string, options ...ScanOption) (int, error) {
	var q Query
	return q.Count(table, options...).after(db.read(ctx, "Count", &q))
}

// Page is [TableReader.Page] on a new snapshot.
func (db *DB) Page(ctx context.Context, table, cursor string, options ...ScanOption) (Page, error) {
	var q Query
	return q.Page(table, cursor, options...).after(db.read(ctx, "Page", &q))
}

// Put is [TableTx.Put] in a transaction of its own, with the options of [DB.Run] except [Fingerprint].
func (db *DB) Put(ctx context.Context, table, key string, value []byte, options ...TxOption) error {
	encode := func() []byte { return appendWrite(nil, writePut, table, key, value, 0) }
	return db.writeOnce(ctx, "Put", options, encode, func(tx *TableTx) error { return tx.Put(table, key, value) })
}

// PutString is [DB.Put] for text.
func (db *DB) PutString(ctx context.Context, table, key, value string, options ...TxOption) error {
	encode := func() []byte { return appendWrite(nil, writePut, table, key, value, 0) }
	return db.writeOnce(ctx, "PutString", options, encode, func(tx *TableTx) error { return tx.PutString(table, key, value) })
}

// PutExpiring is [TableTx.PutExpiring] in a transaction of its own, like [DB.Put].
func (db *DB) PutExpiring(ctx context.Context, table, key string, value []byte, timeToLive time.Duration, options ...TxOption) error {
	encode := func() []byte { return appendWrite(nil, writePutExpiring, table, key, value, timeToLive) }
	return db.writeOnce(ctx, "PutExpiring", options, encode, func(tx *TableTx) error { return tx.PutExpiring(table, key, value, timeToLive) })
}

// Delete is [TableTx.Delete] in a transaction of its own, like [DB.Put].
func (db *DB) Delete(ctx context.Context, table, key string, options ...TxOption) error {
	encode := func() []byte { return appendWrite(nil, writeDelete, table, key, "", 0) }
	return db.writeOnce(ctx, "Delete", options, encode, func(tx *TableTx) error { return tx.Delete(table, key) })
}

// Add is [TableTx.Add] in a transaction of its own, like [DB.Put].
func (db *DB) Add(ctx context.Context, table, key string, amount int64, options ...TxOption) error {
	encode := func() []byte { return appendWrite(nil, writeAdd, table, key, appendU64(nil, uint64(amount)), 0) }
	return db.writeOnce(ctx, "Add", options, encode, func(tx *TableTx) error { return tx.Add(table, key, amount) })
}

// writeOnce runs a write whose encoding identifies it for an idempotency key.
func (db *DB) writeOnce(ctx context.Context, method string, options []TxOption, encode func() []byte, write func(*TableTx) error) error {
	o, err := newTableOptions(options)
	if err != nil {
		return err
	} else if err := db.refuseNested(ctx, method, o.independent); err != nil {
		return err
	} else if err := o.claim.identifyWrite(method, encode); err != nil {
		return err
	}
	_, err = db.run(ctx, siteOf(write), write, &o)
	return err
}

// CreateTable creates a table of the given kind, and returns false if the table exists with that kind. If the table exists with
// another kind, the error is [ErrInvalidArgument]. The options are those of [DB.Run], except [IdempotencyKey].
func (db *DB) CreateTable(ctx context.Context, table TableInfo, options ...TxOption) (created bool, _ error) {
	if table.TimeToLive < 0 {
		return false, errorf(ErrInvalidArgument, "the time to live of table %q must be more than 0, or 0 for none", table.Name)
	}
	kind := []byte{bit(table.Counters, 1), bit(table.TimeToLive > 0, 1)}
	if table.TimeToLive > 0 {
		kind = appendVarint(kind, milliseconds(table.TimeToLive))
	}
	return db.manage(ctx, "CreateTable", manageCreate, table.Name, kind, options)
}

// EmptyTable deletes all keys of a table of any size at once, and keeps the table's kind. It returns false if there is no such table.
func (db *DB) EmptyTable(ctx context.Context, table string, options ...TxOption) (found bool, _ error) {
	return db.manage(ctx, "EmptyTable", manageEmpty, table, nil, options)
}

// DropTable removes a table of any size at once, with all its keys. It returns false if there is no such table.
func (db *DB) DropTable(ctx context.Context, table string, options ...TxOption) (found bool, _ error) {
	return db.manage(ctx, "DropTable", manageDrop, table, nil, options)
}

func (db *DB) manage(ctx context.Context, method string, operation byte, table string, kind []byte, options []TxOption) (bool, error) {
	o, err := newOptionsWithoutKey(method, options)
	if err != nil {
		return false, err
	} else if err := checkKeys(table); err != nil {
		return false, err
	} else if err := db.refuseNested(ctx, method, o.independent); err != nil {
		return false, err
	}
	fields, answer := append(appendText([]byte{operation}, table), kind...), false
	send := func(tx *TableTx) error {
		return tx.writeNow(ctx, actionManage, fields, func(d *decoder) { answer = d.flag() })
	}
	_, err = db.run(ctx, siteOf(send), send, &o)
	return answer && err == nil, err
}
