package seriatim

// Conditions: writes that the server decides at the commit, against the newest state.

import (
	"context"
	"encoding/binary"
	"math"
)

// Insert sets the value of a key that must be absent.
//
// This is a condition, which the server decides at the commit, against the newest state and this transaction's earlier writes. If one
// does not hold, [DB.Run] writes nothing and returns a [ConditionError].
func (tx *TableTx) Insert(table, key string, value []byte) error {
	return buffer(tx, writeInsert, table, key, value, 0)
}

// Expect makes it a condition that a key has this value. With a put after it, this is a compare-and-set. See [TableTx.Insert].
// A nil value is an empty one, and not an absent key.
func (tx *TableTx) Expect(table, key string, value []byte) error {
	if err := checkPacked(value); err != nil {
		return tx.refuse(err)
	}
	return buffer(tx, writeExpect, table, key, appendText([]byte{expectValue}, value), 0)
}

// ExpectAbsent makes it a condition that a key has no value. See [TableTx.Insert].
func (tx *TableTx) ExpectAbsent(table, key string) error {
	return buffer(tx, writeExpect, table, key, []byte{expectAbsent}, 0)
}

// ExpectPresent makes it a condition that a key has any value. See [TableTx.Insert].
func (tx *TableTx) ExpectPresent(table, key string) error {
	return buffer(tx, writeExpect, table, key, []byte{expectPresent}, 0)
}

// AddWithin is [TableTx.Add] on the condition that the counter's total is then within the bounds. See [TableTx.Insert].
func (tx *TableTx) AddWithin(table, key string, amount int64, bounds Bounds) error {
	if err := bounds.check(); err != nil {
		return tx.refuse(err)
	}
	return buffer(tx, writeAddWithin, table, key, bounds.appendAdd(make([]byte, 0, 24), amount), 0)
}

// Insert is [TableTx.Insert] in a transaction of its own, like [DB.Put].
func (db *DB) Insert(ctx context.Context, table, key string, value []byte, options ...TxOption) error {
	encode := func() []byte { return appendWrite(nil, writeInsert, table, key, value, 0) }
	return db.writeOnce(ctx, "Insert", options, encode, func(tx *TableTx) error { return tx.Insert(table, key, value) })
}

// AddWithin is [TableTx.AddWithin] in a transaction of its own, like [DB.Put].
func (db *DB) AddWithin(ctx context.Context, table, key string, amount int64, bounds Bounds, options ...TxOption) error {
	encode := func() []byte { return appendWrite(nil, writeAddWithin, table, key, bounds.appendAdd(nil, amount), 0) }
	return db.writeOnce(ctx, "AddWithin", options, encode, func(tx *TableTx) error { return tx.AddWithin(table, key, amount, bounds) })
}

// Bounds are the totals that an add may leave in its counter.
type Bounds struct {
	floor, ceiling int64
	isSet          bool
}

// AtLeast allows no total below floor.
func AtLeast(floor int64) Bounds { return Between(floor, math.MaxInt64) }

// AtMost allows no total above ceiling.
func AtMost(ceiling int64) Bounds { return Between(math.MinInt64, ceiling) }

// Between allows the totals from floor up to and including ceiling.
func Between(floor, ceiling int64) Bounds { return Bounds{floor, ceiling, true} }

// Unbounded allows every total of 64 bits.
func Unbounded() Bounds { return Between(math.MinInt64, math.MaxInt64) }

func (b Bounds) check() error {
	if b.floor > b.ceiling {
		return errorf(ErrInvalidArgument, "the floor %d of an add is above its ceiling %d: swap the two", b.floor, b.ceiling)
	} else if !b.isSet {
		return errorf(ErrInvalidArgument, "the bounds of an add are the zero value: make them with AtLeast, AtMost, Between or Unbounded")
	}
	return nil
}

func (b Bounds) appendAdd(fields []byte, amount int64) []byte {
	return appendU64(appendU64(appendU64(fields, uint64(amount)), uint64(b.floor)), uint64(b.ceiling))
}

// A Condition is a kind of condition.
type Condition uint8

// The kinds of condition.
const (
	ConditionInsert  Condition = iota // of [TableTx.Insert]
	ConditionAbsent                   // of [TableTx.ExpectAbsent]
	ConditionPresent                  // of [TableTx.ExpectPresent]
	ConditionValue                    // of [TableTx.Expect]
	ConditionFloor                    // the lower bound of [TableTx.AddWithin]
	ConditionCeiling                  // its upper bound
)

func (c Condition) String() string {
	if names := [...]string{"insert", "absent", "present", "value", "floor", "ceiling"}; int(c) < len(names) {
		return names[c]
	}
	return "unknown"
}

// A ConditionError reports a condition that has not held at the commit. The transaction has written nothing.
type ConditionError struct {
	Condition  Condition
	Table, Key string
	Exists     bool   // whether the key had a value
	Found      []byte // that value; nil if it has over 64 KiB, or the client's token may not read the table
	message    string
}

// Counter returns the number of a counter before the add that has passed its floor or its ceiling. It returns false after any other
// condition, and for a number beyond 64 bits.
func (e *ConditionError) Counter() (int64, bool) {
	isBound := e.Condition == ConditionFloor || e.Condition == ConditionCeiling
	if !isBound || len(e.Found) != 8 {
		return 0, isBound && !e.Exists
	}
	return int64(binary.BigEndian.Uint64(e.Found)), true
}

func (e *ConditionError) Error() string { return ErrConditionFailed.Error() + ": " + e.message }

// Is matches [ErrConditionFailed].
func (e *ConditionError) Is(target error) bool { return target == ErrConditionFailed }
func (e *ConditionError) retryable() bool      { return false }
func (e *ConditionError) outcome() Outcome     { return NotCommitted }
