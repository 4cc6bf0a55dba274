package main

// The loads of perf/cells/ledger.py.

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"seriatim.example/seriatim"
)

const (
	hotAccount = 0
	// openingBalance lasts for all transfers of a run, even in the hot account.
	openingBalance = 1 << 40
	amountMax      = 128
	// accountsPerCall is below TigerBeetle's limit for a request.
	accountsPerCall = 4000
)

var (
	errOverdraft = errors.New("the payer has too little")
	errUsedID    = errors.New("the transfer's ID was used before")
)

type payment struct {
	id           uint64
	payer, payee uint32
	amount       int64
}

// record is what the systems without a schema store under the ID.
func (p payment) record() []byte {
	record := binary.BigEndian.AppendUint32(make([]byte, 0, 16), p.payer)
	record = binary.BigEndian.AppendUint32(record, p.payee)
	return binary.BigEndian.AppendUint64(record, uint64(p.amount))
}

func (p payment) key() string { return string(binary.BigEndian.AppendUint64(make([]byte, 0, 8), p.id)) }

func accountKey(account uint32) string {
	return string(binary.BigEndian.AppendUint32(make([]byte, 0, 4), account))
}

func accountKeys(first, count uint32) []string {
	keys := make([]string, count)
	for i := range count {
		keys[i] = accountKey(first + i)
	}
	return keys
}

// A ledger is one system's client, which all callers share.
type ledger interface {
	// open gives these accounts the opening balance.
	open(ctx context.Context, first, count uint32) error
	// pay stores a record and moves the amount, durably. It refuses with errOverdraft or errUsedID.
	pay(ctx context.Context, p payment) error
	balances(ctx context.Context, first, count uint32) ([]int64, error)
}

// A batchLedger also takes many payments in one call.
type batchLedger interface {
	payAll(ctx context.Context, all []payment) error
}

// A deferringLedger does a part of its work only when it gets further requests.
type deferringLedger interface {
	finish(ctx context.Context) error
}

var ledgers = map[string]func(ctx context.Context, address string) (ledger, error){"tables": connectTablesLedger}

// books has what the acknowledged payments must have left in a ledger.
type books struct {
	ledger
	// changes has, for each account, its difference from the opening balance.
	changes []atomic.Int64
	// lastID ascends, as IDs that are made from a clock do.
	lastID atomic.Uint64
	// samples has the last payment of each caller of each load.
	samples     []payment
	samplesLock sync.Mutex
}

var booksByAddress = map[string]*books{}

func benchLedger(ctx context.Context, arguments []string) error {
	if len(arguments) == 4 && arguments[0] == "open" && ledgers[arguments[1]] != nil {
		return printNothing(openBooks(ctx, arguments[1], arguments[2], arguments[3]))
	} else if len(arguments) < 2 || booksByAddress[arguments[1]] == nil {
		return errors.New(usage)
	}
	action, b := arguments[0], booksByAddress[arguments[1]]
	switch {
	case action == "check":
		return printNothing(b.check(ctx))
	case action == "finish":
		return printNothing(b.finish(ctx))
	case len(arguments) != 5 || action != "uniform" && action != "hot":
		return errors.New(usage)
	}
	callers, callersErr := strconv.Atoi(arguments[2])
	batch, batchErr := strconv.Atoi(arguments[3])
	length, lengthErr := time.ParseDuration(arguments[4] + "s")
	if err := errors.Join(callersErr, batchErr, lengthErr); err != nil {
		return err
	}
	newCaller := func(int) (caller, error) { return b.newCaller(ctx, action == "hot", batch) }
	measured := newWindow(0, length)
	measured.isBySecond = true
	return runCallers(shared{newCaller: newCaller}, callers, measured, nil)
}

// printNothing answers an action without figures.
func printNothing(err error) error {
	if err == nil {
		fmt.Println("{}")
	}
	return err
}

func openBooks(ctx context.Context, kind, address, accounts string) error {
	count, err := strconv.ParseUint(accounts, 10, 32)
	if err != nil || count < 3 {
		return errors.New("ACCOUNTS must be a number of at least 3")
	}
	connected, err := ledgers[kind](ctx, address)
	if err != nil {
		return err
	}
	b := &books{ledger: connected, changes: make([]atomic.Int64, count)}
	booksByAddress[address] = b
	err = b.eachPart(func(first, count uint32) error { return b.open(ctx, first, count) })
	return errors.Join(err, b.finish(ctx))
}

func (b *books) eachPart(do func(first, count uint32) error) error {
	accounts := uint32(len(b.changes))
	for first := uint32(0); first < accounts; first += accountsPerCall {
		if err := do(first, min(accountsPerCall, accounts-first)); err != nil {
			return err
		}
	}
	return nil
}

func (b *books) finish(ctx context.Context) error {
	if deferring, ok := b.ledger.(deferringLedger); ok {
		return deferring.finish(ctx)
	}
	return nil
}

// next draws a payment between two different accounts, and enters it. A load ends at its first error, so each payment takes effect.
func (b *books) next(isHot bool) payment {
	others := uint32(len(b.changes)) - 1
	payer := rand.Uint32N(others)
	payee := (payer + 1 + rand.Uint32N(others-1)) % others
	p := payment{b.lastID.Add(1), 1 + payer, 1 + payee, 1 + rand.Int64N(amountMax)}
	if isHot {
		p.payer = hotAccount
	}
	b.changes[p.payer].Add(-p.amount)
	b.changes[p.payee].Add(p.amount)
	return p
}

func (b *books) newCaller(ctx context.Context, isHot bool, batch int) (caller, error) {
	inBatches, hasBatches := b.ledger.(batchLedger)
	if batch < 1 || batch > 1 && !hasBatches {
		return caller{}, errors.New("this system does not take batches of that size")
	}
	payments := make([]payment, batch)
	operate := func(string) error {
		for i := range payments {
			payments[i] = b.next(isHot)
		}
		if batch > 1 {
			return inBatches.payAll(ctx, payments)
		}
		return b.pay(ctx, payments[0])
	}
	keepSample := func() {
		b.samplesLock.Lock()
		defer b.samplesLock.Unlock()
		b.samples = append(b.samples, payments[0])
	}
	return caller{operate, keepSample}, nil
}

// check fails unless the system refuses an overdraft and the samples' IDs, and then has all balances right.
func (b *books) check(ctx context.Context) error {
	overdraft := payment{id: b.lastID.Add(1), payer: 1, payee: 2, amount: 2 * openingBalance}
	if err := b.pay(ctx, overdraft); !errors.Is(err, errOverdraft) {
		return fmt.Errorf("an overdraft was not refused as such: %v", err)
	}
	for _, sample := range b.samples {
		if err := b.pay(ctx, sample); !errors.Is(err, errUsedID) {
			return fmt.Errorf("the used ID %d was not refused as such: %v", sample.id, err)
		}
	}
	b.samples = nil
	return b.eachPart(func(first, count uint32) error {
		found, err := b.balances(ctx, first, count)
		expected := make([]int64, count)
		for i := range count {
			expected[i] = openingBalance + b.changes[first+i].Load()
		}
		if err == nil && !slices.Equal(found, expected) {
			return fmt.Errorf("a balance among the %d accounts from %d on is wrong", count, first)
		}
		return err
	})
}

// tablesLedger keeps the balances in counters, and decides by conditions.
type tablesLedger struct{ db *seriatim.DB }

func connectTablesLedger(ctx context.Context, address string) (ledger, error) {
	db, err := seriatim.OpenTables(ctx, address)
	return tablesLedger{db}, err
}

func (l tablesLedger) open(ctx context.Context, first, count uint32) error {
	return l.db.Run(ctx, func(tx *seriatim.TableTx) error {
		for _, key := range accountKeys(first, count) {
			if err := tx.SetCounter("balances", key, openingBalance); err != nil {
				return err
			}
		}
		return nil
	})
}

func (l tablesLedger) pay(ctx context.Context, p payment) error {
	err := l.db.Run(ctx, func(tx *seriatim.TableTx) error {
		return errors.Join(
			tx.Insert("transfers", p.key(), p.record()),
			tx.AddWithin("balances", accountKey(p.payer), -p.amount, seriatim.AtLeast(0)),
			tx.Add("balances", accountKey(p.payee), p.amount),
		)
	})
	if refusal, ok := errors.AsType[*seriatim.ConditionError](err); !ok {
		return err
	} else if refusal.Condition == seriatim.ConditionInsert {
		return errUsedID
	}
	return errOverdraft
}

func (l tablesLedger) balances(ctx context.Context, first, count uint32) ([]int64, error) {
	return l.db.Counters(ctx, "balances", accountKeys(first, count)...)
}
