package seriatim

import (
	"context"
	"errors"
	"fmt"
	"net/http/httptest"
	"strings"
	"testing"
	"time"
)

func ignoreCommit(*TableTx, Commit) error { return nil }

func TestExtendedCallsRefuseBadArgumentsWithoutARequest(t *testing.T) {
	f, db := fakeAndDB(t)
	follow := func(options ...FeedOption) error { return errOf(db.FollowWith(ctx, FollowOptions{}, options...)) }
	consume := func(option ConsumeOption) error { return db.Consume(ctx, "c", ignoreCommit, option) }
	for _, err := range []error{
		db.Read(ctx, nil), errOf(db.Keys(ctx, "t", nil)), errOf(db.Page(ctx, "t", "", Limit(0))), errOf(db.Page(ctx, "t", "a\xffb")),
		errOf(db.CreateTable(ctx, TableInfo{Name: "t", TimeToLive: -1})), errOf(db.DropTable(ctx, "t", IdempotencyKey("k"))),
		db.Run(ctx, putOne, IdempotencyKey("")), errOf(db.Snapshot(ctx, IdempotencyKey("k"))), errOf(db.Commit(ctx, nil)),
		errOf(db.client.Begin(ctx, IdempotencyKey("k"))), errOf(db.WaitForChange(ctx, "t", "a", nil, -1)),
		follow(nil), follow(FromTables()), follow(FromTopics(make([]string, selectorsMax+1)...)),
		consume(nil), consume(TxOption(nil)), consume(BatchSize(0)), consume(UntilIdle(-1)), consume(IdempotencyKey("k")),
		db.Consume(ctx, "", ignoreCommit), db.Consume(ctx, "c", nil),
	} {
		is(t, err, ErrInvalidArgument)
	}
	for _, unchecked := range []func(tx *TableTx){
		func(tx *TableTx) { tx.PutExpiring("t", "a", nil, 0) }, func(tx *TableTx) { tx.SetResult(ctx, nil) },
		func(tx *TableTx) { tx.DeleteRange(ctx, "t", Limit(5)) }, func(tx *TableTx) { tx.DeleteRange(ctx, "t", nil) },
		func(tx *TableTx) { tx.DeleteRange(ctx, "t", Prefix("")) }, func(tx *TableTx) { tx.DeleteRange(ctx, "t", StartAt("")) },
		func(tx *TableTx) { tx.DeleteRange(ctx, "t", TuplePrefix(), EndBefore("b")) },
	} {
		is(t, db.Run(ctx, func(tx *TableTx) error { defer unchecked(tx); return putOne(tx) }), ErrInvalidArgument)
	}
	equal(t, must(db.Count(ctx, "t", Limit(0))), 0)
	check(t, db.Read(ctx, &Query{}))
	f.quiet(db.client)
}

func TestAQueryBeyondOneRequestIsSplitAndReusable(t *testing.T) {
	db := openTables(t, realTableServer(t))
	keys := make([]string, itemsMax+10)
	for i := range keys {
		keys[i] = Key(i, strings.Repeat("k", 300))
	}
	var query Query
	var counts []*Result[int]
	for i := range queryPartsMax + 10 {
		counts = append(counts, query.Count("t", TuplePrefix(i)))
	}
	values, entries := query.GetMany("t", keys...), query.Scan("t", Reverse())
	for _, value := range []string{"first", "second"} {
		check(t, db.Run(ctx, func(tx *TableTx) error {
			for _, key := range keys {
				tx.PutString("t", key, value)
			}
			return nil
		}))
		check(t, db.Read(ctx, &query))
		equal(t, []int{len(values.Value), len(entries.Value)}, []int{len(keys), len(keys)})
		for i, key := range keys {
			equal(t, entries.Value[len(keys)-1-i], Entry{key, values.Value[i]})
			equal(t, string(values.Value[i]), value)
		}
		for _, count := range counts {
			equal(t, count.Value, 1)
		}
	}
}

func TestAMalformedQueryReplyAborts(t *testing.T) {
	f, db := fakeAndDB(t)
	try := func(read func(*TableTx) error, results ...[]byte) {
		for _, result := range results {
			ran := inBackground(func() error { return db.Run(ctx, read) })
			f.next(opTransactionExtended).reply(tableReply(result...)...)
			is(t, <-ran, ErrProtocol)
			f.aborted()
		}
	}
	var query Query
	query.Get("t", "a")
	try(func(tx *TableTx) error { return tx.Read(ctx, &query) }, nil, []byte{0}, []byte{2, 0, 0}, []byte{1, 0, 0})
	try(func(tx *TableTx) error { return errOf(tx.Keys(ctx, "t", Limit(1))) }, []byte{0, 1}, []byte{0, 2, 1, 'a', 1, 'b'})
	try(func(tx *TableTx) error {
		tx.Scan("t", Reverse(), KeysOnly(), EndBefore("d")).Next(ctx)
		return nil
	}, []byte{0, 1}, []byte{0, 2, 1, 'a', 1, 'b'}, []byte{0, 1, 1, 'd'})
}

func TestAScanOfKeysShowsADeletedRange(t *testing.T) {
	db := openTables(t, realTableServer(t))
	check(t, db.Run(ctx, func(tx *TableTx) error {
		for i := range 300 {
			tx.PutString("t", Key(i), "value")
		}
		scan, seen := tx.Scan("t", KeysOnly(), Reverse()), []Entry{}
		for scan.Next(ctx) {
			if seen = append(seen, scan.Entry()); len(seen) == 1 {
				equal(t, must(tx.DeleteRange(ctx, "t", StartAt(Key(1)))), 299)
			}
		}
		equal(t, seen, []Entry{{Key: Key(299)}, {Key: Key(0)}})
		return scan.Err()
	}))
}

func TestAScanFailsOnlyAtARowWrittenAfterItsCreation(t *testing.T) {
	db := openTables(t, realTableServer(t))
	// The loop does not check the scan's error. It gets the keys a and b.
	run := func(table string, write func(tx *TableTx, key string), options ...ScanOption) (seen string, _ error) {
		err := db.Run(ctx, func(tx *TableTx) error {
			tx.Scan(table).Next(ctx)
			check(t, errors.Join(tx.Put(table, "a", nil), tx.Put(table, "b", nil)))
			for scan := tx.Scan(table, options...); scan.Next(ctx) && len(seen) < 9; {
				seen += scan.Entry().Key
				write(tx, scan.Entry().Key)
			}
			return nil
		})
		return seen, err
	}
	moveAhead := func(tx *TableTx, key string) { tx.Delete("t", key); tx.Put("t", "z"+key, nil) }
	seen, err := run("t", moveAhead)
	mentions(t, err, "into a list")
	equal(t, []any{seen, errors.Is(err, ErrInvalidArgument), must(db.Count(ctx, "t"))}, []any{"ab", true, 0})
	mentions(t, errOf(run("t", func(tx *TableTx, _ string) { tx.Put("t", "a", nil) }, Reverse())), "into a list")
	mentions(t, errOf(run("t", func(tx *TableTx, _ string) { tx.Enqueue("t", nil) })), "a job")

	equal(t, must(run("t", func(tx *TableTx, key string) { tx.Put("t", key, nil) })), "ab")
	equal(t, must(run("t", func(tx *TableTx, _ string) { tx.Put("t", "b", nil); tx.Delete("t", "b") })), "a")
	equal(t, must(run("t", moveAhead, Limit(2))), "ab")
}

func TestAClaimIdentifiesItsRequest(t *testing.T) {
	f, db := fakeAndDB(t)
	key := IdempotencyKey("k")
	try := func(op opcode, kind byte, hash uint64, call func() error) {
		t.Helper()
		result, request := inBackground(call), f.next(op)
		sent, _ := afterBegin(request)
		// The claim is the first write, and those of the call follow it.
		claim := append(appendU64([]byte{actionWrite, writeClaim, 0, 1, 'k', kind}, hash), 0)
		equal(t, sent[:len(claim)], claim)
		request.reply(12, 0, 0, 0)
		err := <-result
		equal(t, []bool{errors.Is(err, ErrIdempotencyKeyReused), errors.Is(err, ErrAlreadyCommitted)}, []bool{true, false})
	}
	try(opTransactionExtended, 0, 0, func() error { return db.Run(ctx, putOne, key) })
	try(opTransactionExtended, 1, ChangeID("body"), func() error { return db.Run(ctx, putOne, Fingerprint([]byte("body")), key) })
	try(opTransactionExtended, 2, ChangeID("\x00\x01t\x01a\x01v"), func() error { return db.PutString(ctx, "t", "a", "v", key) })
	try(opJobTransaction, 2, ChangeID("\x06\x01q\x01p\x05"), func() error { return db.Enqueue(ctx, "q", []byte("p"), Delay(5*time.Millisecond), key) })
}

func TestAnAbandonedConsumeIsAbortedAtItsReply(t *testing.T) {
	f, db := fakeAndDB(t)
	leaving, leave := context.WithCancel(ctx)
	result := inBackground(func() error { return db.Consume(leaving, "c", ignoreCommit) })
	request := f.next(opFollowExtended)
	leave()
	is(t, <-result, context.Canceled)
	request.reply(appendU64(feedReply('1', ""), 7)...)
	f.aborted()
}

func TestAConsumerOutlastsAServerThatDoesNotAnswer(t *testing.T) {
	f, db := fakeAndDB(t)
	db.client.settings.timeout = 20 * time.Millisecond
	result := inBackground(func() error { return db.Consume(ctx, "c", ignoreCommit, UntilIdle(0), Retries(0)) })
	for range 3 {
		f.next(opFollowExtended)
	}
	db.Close()
	is(t, <-result, ErrClosed)
}

func TestAConsumerMirrorsATableThroughItsDrop(t *testing.T) {
	db := openTables(t, realTableServer(t))
	var seen []string
	consume := func(options ...ConsumeOption) error {
		return db.Consume(ctx, "c", func(_ *TableTx, commit Commit) error {
			for _, change := range commit.Changes {
				seen = append(seen, fmt.Sprintf("%v %s/%s %v", change.Kind, change.Table, change.Key, commit.IsCopy()))
			}
			return nil
		}, append(options, FromTables("t"), UntilIdle(0))...)
	}
	check(t, errors.Join(db.Run(ctx, putOne), consume(), db.Delete(ctx, "t", "a"), consume()))
	equal(t, []bool{must(db.EmptyTable(ctx, "t")), must(db.DropTable(ctx, "t"))}, []bool{true, true})
	refusal := consume().(*FeedError)
	equal(t, refusal.Reason, FeedCleared)
	mentions(t, refusal, "Drops")
	check(t, consume(Drops()))
	equal(t, seen, []string{"put t/a true", "delete t/a false", "empty t/ false", "drop t/ false"})
}

func TestAnHTTPPortIsNamedAsTheMistake(t *testing.T) {
	server := httptest.NewServer(nil)
	defer server.Close()
	_, err := OpenTables(ctx, server.Listener.Addr().String(), WithLabel("Go's server answers at a\nline break"))
	is(t, err, ErrProtocol)
	mentions(t, err, "HTTP", "7650")
}
