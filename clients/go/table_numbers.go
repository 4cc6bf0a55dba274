package seriatim

// The writes whose number is known only at the commit: the add that returns its total, and the append.

import (
	"context"
	"errors"
	"sync/atomic"
)

// A PendingNumber is a number that its transaction gets at the commit. Read it after [DB.Run] has returned.
type PendingNumber struct{ value atomic.Pointer[int64] }

// Value returns the number. It returns false unless the attempt that has asked for it has committed.
func (p *PendingNumber) Value() (int64, bool) {
	if value := p.value.Load(); value != nil {
		return *value, true
	}
	return 0, false
}

// AddAndGet is [TableTx.AddWithin]. After the commit, the result has the counter's total after this add. It is never nil.
func (tx *TableTx) AddAndGet(table, key string, amount int64, bounds Bounds) (*PendingNumber, error) {
	total := new(PendingNumber)
	if err := bounds.check(); err != nil {
		return total, tx.refuse(err)
	}
	return total, bufferNumbered(tx, total, writeAddAndGet, table, key, bounds.appendAdd(make([]byte, 0, 24), amount), 0)
}

// Append puts a value under a new key: prefix, which is the result of [Key], with a number as a further element. The numbers of a
// table grow in the order of commits, with gaps. So a reader that goes on after its last key with this prefix misses none.
//
// The key exists only from the commit on, so this transaction does not see it. The result then has the number. It is never nil.
func (tx *TableTx) Append(table, prefix string, value []byte) (*PendingNumber, error) {
	number := new(PendingNumber)
	return number, bufferNumbered(tx, number, writeAppend, table, prefix, value, 0)
}

// AddAndGet is [TableTx.AddAndGet] in a transaction of its own, like [DB.Put]. It returns the total.
func (db *DB) AddAndGet(ctx context.Context, table, key string, amount int64, bounds Bounds, options ...TxOption) (int64, error) {
	var total *PendingNumber
	encode := func() []byte { return appendWrite(nil, writeAddAndGet, table, key, bounds.appendAdd(nil, amount), 0) }
	err := db.writeOnce(ctx, "AddAndGet", options, encode, func(tx *TableTx) (err error) {
		total, err = tx.AddAndGet(table, key, amount, bounds)
		return err
	})
	return total.valueUnless(err)
}

// Append is [TableTx.Append] in a transaction of its own, like [DB.Put]. It returns the number in the new key.
func (db *DB) Append(ctx context.Context, table, prefix string, value []byte, options ...TxOption) (int64, error) {
	var number *PendingNumber
	encode := func() []byte { return appendWrite(nil, writeAppend, table, prefix, value, 0) }
	err := db.writeOnce(ctx, "Append", options, encode, func(tx *TableTx) (err error) {
		number, err = tx.Append(table, prefix, value)
		return err
	})
	return number.valueUnless(err)
}

// valueUnless takes the error of the run that has asked for the number.
func (p *PendingNumber) valueUnless(err error) (int64, error) {
	if err != nil {
		return 0, err
	}
	return *p.value.Load(), nil
}

var errNumbersGone = errors.New("the transaction has committed, but its reply was lost, and the server no longer has its numbers")

// handOutNumbers follows the commit.
func (tx *TableTx) handOutNumbers(values []int64) error {
	if len(values) != len(tx.numbers) {
		return &UnknownOutcomeError{ID: tx.id, cause: errNumbersGone}
	}
	for i, number := range tx.numbers {
		number.value.Store(&values[i])
	}
	return nil
}
