package seriatim

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"testing"
	"time"
)

// promptServer is a table server that stores nothing, and allocates nothing for a request. Each key has the value v, and each Commit
// that asks gets a spare.
func promptServer(t testing.TB) string {
	listener := must(net.Listen("tcp", "127.0.0.1:0"))
	t.Cleanup(func() { listener.Close() })
	go func() {
		for socket, err := listener.Accept(); err == nil; socket, err = listener.Accept() {
			go servePromptly(socket)
		}
	}()
	return listener.Addr().String()
}

func servePromptly(socket net.Conn) {
	defer socket.Close()
	header, request, reply, out := make([]byte, headerBytes), make([]byte, 1024), make([]byte, 0, 128), make([]byte, 0, 128)
	for errOf(io.ReadFull(socket, header)) == nil {
		op, flags, d := opcode(header[4]), header[5], decoder{rest: request[:le.Uint32(header)]}
		io.ReadFull(socket, d.rest)
		switch reply = reply[:0]; op {
		case opHello:
			reply = welcomeBody(featureTables)
		case opTransaction:
			if flags == flagChained || d.u64() == 0 {
				_, _, _, _, _ = d.u8(), d.varint(), d.varint(), d.varint(), d.bytes()
			}
			if reply = appendU64(append(reply, 0), 7); flags == flagChained {
				reply = appendU64(append(reply, 1), 7)
			} else if action := d.u8(); action == actionCommit {
				reply = append(reply, 1)
			} else if action == actionGet {
				reply = append(reply, 1, 1, 'v')
			}
		}
		socket.Write(appendFrame(out, op+opReply, flags, le.Uint64(header[8:]), reply))
	}
}

// The keys are made from bytes, so each would be an allocation if the client let it escape.
var frequentCalls = []struct {
	name        string
	allocations float64 // the transaction, and one for each reply
	call        func(db *DB, key []byte) error
}{
	{"transfer", 2, func(db *DB, key []byte) error {
		return db.Run(ctx, func(tx *TableTx) error {
			return errors.Join(tx.Insert("t", string(key), []byte{1}), tx.AddWithin("n", string(key), -1, AtLeast(0)), tx.Add("n", string(key), 1))
		})
	}},
	{"put", 2, func(db *DB, key []byte) error { return db.Put(ctx, "t", string(key), []byte{1}) }},
	{"get", 2, func(db *DB, key []byte) error { return errOf(db.Get(ctx, "t", string(key))) }},
	{"get and put", 3, func(db *DB, key []byte) error {
		return db.Run(ctx, func(tx *TableTx) error {
			value, err := tx.Get(ctx, "t", string(key))
			return errors.Join(err, tx.Put("t", string(key), value))
		})
	}},
}

func BenchmarkFrequentCalls(b *testing.B) {
	db, key := openTables(b, promptServer(b)), []byte("key")
	for _, c := range frequentCalls {
		b.Run(c.name, func(b *testing.B) {
			b.ReportAllocs()
			for b.Loop() {
				check(b, c.call(db, key))
			}
		})
	}
}

func TestFrequentCallsAllocateLittle(t *testing.T) {
	db, key := openTables(t, promptServer(t)), []byte("key")
	for _, c := range frequentCalls {
		// The race detector makes a pool drop a quarter of its items, so only some of the calls show the true number.
		least := 1000.0
		for range 200 {
			least = min(least, testing.AllocsPerRun(1, func() { check(t, c.call(db, key)) }))
		}
		if least > c.allocations {
			t.Errorf("%s makes %v allocations instead of %v", c.name, least, c.allocations)
		}
	}
}

// This gives the race detector callers that leave at every stage of a request, while others reuse requests and workspaces.
func TestRecyclingMixesUpNoCallers(t *testing.T) {
	db := openTables(t, realTableServer(t))
	var results []<-chan error
	for caller := range 32 {
		results = append(results, inBackground(func() error {
			key := fmt.Sprint(caller)
			want := bytes.Repeat([]byte(key), 1+caller)
			err := db.Put(ctx, "t", key, want)
			var kept [][]byte
			for round := 0; round < 40 && err == nil; round++ {
				patience := endsIn(time.Duration(round*caller) * 5 * time.Microsecond)
				db.Put(patience, "other", key, []byte("other"))
				if value, err := db.Get(patience, "t", key); err == nil {
					kept = append(kept, value)
				}
				var value []byte
				value, err = db.Get(ctx, "t", key)
				kept = append(kept, value)
			}
			for _, value := range kept {
				if err == nil && !bytes.Equal(value, want) {
					err = fmt.Errorf("caller %d has the value %q", caller, value)
				}
			}
			return err
		}))
	}
	for _, result := range results {
		check(t, <-result)
	}
	conn := db.client.conn.Load()
	eventually(t, "the last replies", func() bool { return conn.spares.due.Load() == 0 })
	equal(t, conn.waking.Load(), 0)
}

func TestAKeptTransactionCannotReachTheNextOne(t *testing.T) {
	f, db := fakeAndDB(t)
	kept := must(RunValue(ctx, db, func(tx *TableTx) (*TableTx, error) { return tx, nil }))
	result := inBackground(func() error {
		return db.Run(ctx, func(tx *TableTx) error {
			if err := kept.PutString("t", "late", "2"); !errors.Is(err, ErrTxDone) {
				return fmt.Errorf("a late write has returned %v", err)
			}
			return putOne(tx)
		})
	})
	write := f.next(opTransaction)
	sent, _ := afterBegin(write)
	equal(t, string(sent), "\x00\x00\x01t\x01a\x011")
	write.reply(tableReply()...)
	f.commits()
	check(t, <-result)
}

func TestARequestForWhichTheAlarmHasRungIsNotReused(t *testing.T) {
	f, db := fakeAndDB(t)
	get := func(ctx context.Context) <-chan error {
		return inBackground(func() error { return errOf(db.Get(ctx, "t", "a")) })
	}
	result, request, conn := get(endsIn(time.Hour)), f.next(opTransaction), db.client.conn.Load()
	conn.mu.Lock()
	for _, req := range conn.pending {
		req.deadline = 1 // The caller's own deadline is far, so it stays for the reply.
	}
	conn.mu.Unlock()
	conn.ringAlarm()
	for range 10 {
		request.reply(tableReply(0)...)
		check(t, <-result)
		result, request = get(ctx), f.next(opTransaction)
	}
}

func TestDeadlinesOfEveryKindBecomeInstants(t *testing.T) {
	c, wall := clock{origin: time.Now()}, time.Now().Round(0)
	for _, soon := range []time.Time{time.Now().Add(time.Hour), wall.Add(time.Hour)} {
		equal(t, c.until(c.instantOf(soon)).Round(time.Hour/2), time.Hour)
	}
	for _, past := range []time.Time{{}, wall.Add(-time.Hour), time.Now().Add(-time.Hour)} {
		equal(t, c.instantOf(past), 0)
	}
	equal(t, c.instantOf(wall.AddDate(1000, 0, 0)), never)
}
