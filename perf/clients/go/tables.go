package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strconv"
	"strings"

	"seriatim.example/seriatim"
)

const scanRows = 50

// A table is filled by the runner. Each value is a balance, which in a table with valueBytes is followed by a space and random text.
type table struct {
	name, keyPrefix  string
	rows, valueBytes int
}

var accounts = table{name: "accounts", keyPrefix: "account:", rows: 100_000}

// parseTable reads the arguments TABLE ROWS VALUE_BYTES.
func parseTable(words []string) (table, error) {
	rows, rowsErr := strconv.Atoi(words[1])
	valueBytes, bytesErr := strconv.Atoi(words[2])
	if rows < 2 {
		return table{}, errors.New("ROWS must be at least 2")
	}
	return table{words[0], words[0] + ":", rows, valueBytes}, errors.Join(rowsErr, bytesErr)
}

// A store is one caller's access to the tables: through a table server, or in Redis or PostgreSQL alone. Every write is durable.
type store interface {
	get(ctx context.Context, table, key string) (string, error)
	put(ctx context.Context, table, key, value string) error
	transfer(ctx context.Context, table, payer, payee string) error
	// scan reads at most scanRows keys with their values, and returns their number. A reverse scan reads the keys below start.
	scan(ctx context.Context, table, start string, isReverse bool) (int, error)
}

// stores has the functions that connect one caller. They get the store of the previous caller, or nil for the first caller.
var stores = map[string]func(ctx context.Context, address string, previous store) (store, error){"tables": connectTables}

// connected keeps the callers' stores by kind and address, from one load to the next. A new connection to PostgreSQL is slow at first.
var connected = map[string][]store{}

var operations = map[string]func(ctx context.Context, s store, t table) error{
	"get": func(ctx context.Context, s store, t table) error {
		value, err := s.get(ctx, t.name, t.key(rand.IntN(t.rows)))
		if err == nil && value == "" {
			return fmt.Errorf("a row of the table %s is missing", t.name)
		}
		return err
	},
	"put": func(ctx context.Context, s store, t table) error {
		return s.put(ctx, t.name, t.key(rand.IntN(t.rows)), t.openingValue())
	},
	"transfer": func(ctx context.Context, s store, t table) error {
		payer, payee := t.twoKeys()
		return s.transfer(ctx, t.name, payer, payee)
	},
	"scan": func(ctx context.Context, s store, t table) error {
		start := t.key(rand.IntN(t.rows))
		count, err := s.scan(ctx, t.name, start, false)
		// Keys sort as text, so only a scan from a number that starts with 9 can reach the end of the table.
		if err == nil && count != scanRows && !strings.HasPrefix(start, t.key(9)) {
			return fmt.Errorf("the scan from %s returned %d rows instead of %d", start, count, scanRows)
		}
		return err
	},
	"reverse-scan": func(ctx context.Context, s store, t table) error {
		start := t.key(rand.IntN(t.rows))
		count, err := s.scan(ctx, t.name, start, true)
		// Only a scan from a number that starts with 0 or 1 can reach the start of the table.
		if err == nil && count != scanRows && start >= t.key(2) {
			return fmt.Errorf("the reverse scan from %s returned %d rows instead of %d", start, count, scanRows)
		}
		return err
	},
}

// keptStores returns the stores of this many callers, and connects those that no earlier load has left.
func keptStores(ctx context.Context, kind, address string, callers int) ([]store, error) {
	name := kind + " " + address
	for all := connected[name]; len(all) < callers; connected[name] = all {
		var previous store
		if len(all) > 0 {
			previous = all[len(all)-1]
		}
		next, err := stores[kind](ctx, address, previous)
		if err != nil {
			return nil, err
		}
		all = append(all, next)
	}
	return connected[name][:callers], nil
}

// connectStores prepares the callers of one operation on one table.
func connectStores(ctx context.Context, kind, operation, address string, callers int, t table) (shared, error) {
	operate := operations[operation]
	if stores[kind] == nil || operate == nil {
		return shared{}, errors.New(usage)
	}
	all, err := keptStores(ctx, kind, address, callers)
	if err != nil {
		return shared{}, err
	}
	newCaller := func(number int) (caller, error) {
		return caller{func(string) error { return operate(ctx, all[number], t) }, func() {}}, nil
	}
	return shared{newCaller, func() error { return nil }}, nil
}

func (t table) key(number int) string { return t.keyPrefix + strconv.Itoa(number) }

// twoKeys returns two different random keys.
func (t table) twoKeys() (string, string) {
	first := rand.IntN(t.rows)
	return t.key(first), t.key((first + 1 + rand.IntN(t.rows-1)) % t.rows)
}

// randomText is the source of the values that puts write. It is long enough that a store cannot compress repeated parts away.
var randomText = func() string {
	text := make([]byte, 1<<20)
	for i := range text {
		text[i] = byte('0' + rand.IntN(64))
	}
	return string(text)
}()

// openingValue has the balance with which every row was loaded, so puts before the first transfer leave the sum as it is.
func (t table) openingValue() string {
	const balance = "1000 "
	length := min(max(t.valueBytes-len(balance), 0), len(randomText)/2)
	return balance + randomText[rand.IntN(len(randomText)/2):][:length]
}

// moveOne returns the values with their new balances.
func moveOne(from, to string) (string, string, error) {
	has, fromErr := changeBalance(from, -1)
	gets, toErr := changeBalance(to, 1)
	return has, gets, errors.Join(fromErr, toErr)
}

func changeBalance(value string, change int) (string, error) {
	digits, _, _ := strings.Cut(value, " ")
	balance, err := strconv.Atoi(digits)
	return strconv.Itoa(balance+change) + value[len(digits):], err
}

// tablesStore is the client of a table server, which all callers share.
type tablesStore struct{ db *seriatim.DB }

func connectTables(ctx context.Context, address string, previous store) (store, error) {
	if previous != nil {
		return previous, nil
	}
	db, err := seriatim.OpenTables(ctx, address)
	return tablesStore{db}, err
}

func (s tablesStore) get(ctx context.Context, table, key string) (string, error) {
	value, err := s.db.Get(ctx, table, key)
	return string(value), err
}

func (s tablesStore) put(ctx context.Context, table, key, value string) error {
	return s.db.Run(ctx, func(tx *seriatim.TableTx) error { return tx.PutString(table, key, value) })
}

func (s tablesStore) transfer(ctx context.Context, table, payer, payee string) error {
	return s.db.Run(ctx, func(tx *seriatim.TableTx) error {
		values, err := tx.GetMany(ctx, table, payer, payee)
		if err != nil {
			return err
		}
		has, gets, err := moveOne(string(values[0]), string(values[1]))
		return errors.Join(err, tx.PutString(table, payer, has), tx.PutString(table, payee, gets))
	})
}

func (s tablesStore) scan(ctx context.Context, table, start string, isReverse bool) (count int, err error) {
	options := []seriatim.ScanOption{seriatim.StartAt(start), seriatim.Limit(scanRows)}
	if isReverse {
		options = []seriatim.ScanOption{seriatim.EndBefore(start), seriatim.Reverse(), seriatim.Limit(scanRows)}
	}
	// A transaction begins with its first read, whereas DB.Snapshot would take a round trip of its own.
	err = s.db.Run(ctx, func(tx *seriatim.TableTx) error {
		scan := tx.Scan(table, options...)
		for count = 0; scan.Next(ctx); {
			count++
		}
		return scan.Err()
	})
	return count, err
}
