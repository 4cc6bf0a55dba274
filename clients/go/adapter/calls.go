package main

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"strconv"
	"sync"
	"testing"
	"time"

	"seriatim.example/seriatim"
	"seriatim.example/seriatim/seriatimtest"
)

// reader has the reads that the database handle, a transaction and a snapshot share.
type reader interface {
	Get(ctx context.Context, table, key string) ([]byte, error)
	GetMany(ctx context.Context, table string, keys ...string) ([][]byte, error)
	Counter(ctx context.Context, table, key string) (int64, error)
	Counters(ctx context.Context, table string, keys ...string) ([]int64, error)
	Keys(ctx context.Context, table string, options ...seriatim.ScanOption) ([]string, error)
	Count(ctx context.Context, table string, options ...seriatim.ScanOption) (int, error)
	Page(ctx context.Context, table, cursor string, options ...seriatim.ScanOption) (seriatim.Page, error)
	Read(ctx context.Context, query *seriatim.Query) error
}

func decimal(n int64) string { return fmt.Sprint(n) }

func read(ctx context.Context, from reader, s *step, format *keyFormat) (object, error) {
	switch key, keys := s.Key.bytes(), each(s.Keys, tableKey.bytes); s.Op {
	case "get":
		value, err := from.Get(ctx, s.Table, key)
		return object{"value": textOf(value)}, err
	case "get_many":
		values, err := from.GetMany(ctx, s.Table, keys...)
		return object{"values": each(values, textOf)}, err
	case "counter":
		value, err := from.Counter(ctx, s.Table, key)
		return object{"value": decimal(value)}, err
	case "counters":
		values, err := from.Counters(ctx, s.Table, keys...)
		return object{"values": each(values, decimal)}, err
	case "keys":
		found, err := from.Keys(ctx, s.Table, selection(s)...)
		return object{"keys": each(found, format.key)}, err
	case "count":
		count, err := from.Count(ctx, s.Table, selection(s)...)
		return object{"count": count}, err
	case "page":
		page, err := from.Page(ctx, s.Table, s.Cursor, selection(s)...)
		return format.page(page), err
	case "read":
		var query seriatim.Query
		results := each(decode[[]*step](s.Parts), func(part *step) func() object { return addPart(&query, part) })
		if err := from.Read(ctx, &query); err != nil {
			return nil, err
		}
		return object{"results": each(results, func(result func() object) object { return result() })}, nil
	}
	return nil, fmt.Errorf("unknown operation %q", s.Op)
}

// addPart returns a function that describes the part's result once the query has been read.
func addPart(q *seriatim.Query, s *step) func() object {
	switch key, keys, format := s.Key.bytes(), each(s.Keys, tableKey.bytes), formatOf(s); s.Op {
	case "get":
		result := q.Get(s.Table, key)
		return func() object { return object{"value": textOf(result.Value)} }
	case "get_many":
		result := q.GetMany(s.Table, keys...)
		return func() object { return object{"values": each(result.Value, textOf)} }
	case "counter":
		result := q.Counter(s.Table, key)
		return func() object { return object{"value": decimal(result.Value)} }
	case "counters":
		result := q.Counters(s.Table, keys...)
		return func() object { return object{"values": each(result.Value, decimal)} }
	case "scan":
		result := q.Scan(s.Table, selection(s)...)
		return func() object { return object{"entries": format.entries(result.Value)} }
	case "keys":
		result := q.Keys(s.Table, selection(s)...)
		return func() object { return object{"keys": each(result.Value, format.key)} }
	case "page":
		result := q.Page(s.Table, s.Cursor, selection(s)...)
		return func() object { return format.page(result.Value) }
	case "count":
		result := q.Count(s.Table, selection(s)...)
		return func() object { return object{"count": result.Value} }
	}
	panic("unknown part " + s.Op)
}

func selection(s *step) (options []seriatim.ScanOption) {
	if s.Prefix != nil && s.Prefix.tuple != nil {
		options = append(options, seriatim.TuplePrefix(s.Prefix.tuple...))
	} else if s.Prefix != nil {
		options = append(options, seriatim.Prefix(s.Prefix.bytes()))
	}
	if s.Start != nil {
		options = append(options, seriatim.StartAt(s.Start.bytes()))
	}
	if s.End != nil {
		options = append(options, seriatim.EndBefore(s.End.bytes()))
	}
	if s.Limit != nil {
		options = append(options, seriatim.Limit(*s.Limit))
	}
	if s.Reverse {
		options = append(options, seriatim.Reverse())
	}
	return options
}

// callHandle does an operation on the database handle.
func callHandle(ctx context.Context, db *seriatim.DB, s *step, format *keyFormat) (object, error) {
	changed := func(changed bool, err error) (object, error) { return object{"changed": changed}, err }
	switch key, options := s.Key.bytes(), txOptions(s); s.Op {
	case "put":
		if s.TimeToLiveMS != nil {
			return nil, db.PutExpiring(ctx, s.Table, s.Keys[0].bytes(), s.value(), duration(*s.TimeToLiveMS), options...)
		}
		return nil, db.Put(ctx, s.Table, s.Keys[0].bytes(), s.value(), options...)
	case "delete":
		return nil, db.Delete(ctx, s.Table, key, options...)
	case "insert":
		return nil, db.Insert(ctx, s.Table, key, s.value(), options...)
	case "add":
		if bounds, ok := s.bounds(); ok {
			return nil, db.AddWithin(ctx, s.Table, key, s.Amount, bounds, options...)
		}
		return nil, db.Add(ctx, s.Table, key, s.Amount, options...)
	case "add_and_get":
		bounds, _ := s.bounds()
		total, err := db.AddAndGet(ctx, s.Table, key, s.Amount, bounds, options...)
		return object{"value": strconv.FormatInt(total, 10)}, err
	case "append":
		number, err := db.Append(ctx, s.Table, seriatim.Key(s.Topic), s.value(), options...)
		return object{"value": strconv.FormatInt(number, 10)}, err
	case "pending_number":
		pending, _ := pendingNumbers.Load(s.Count)
		if number, ok := pending.(*seriatim.PendingNumber).Value(); ok {
			return object{"value": strconv.FormatInt(number, 10)}, nil
		}
		return object{"value": nil}, nil
	case "enqueue":
		id, err := db.EnqueueJob(ctx, s.Table, []byte(keyOf(s.Payload)), enqueueOptions(s, options)...)
		return object{"id": id}, err
	case "cancel_job":
		return foundJob(db.CancelJob(ctx, s.Table, s.ID.job, options...))
	case "retry_job":
		return foundJob(db.RetryJob(ctx, s.Table, s.ID.job, options...))
	case "failed_jobs":
		limit := 0
		if s.Limit != nil {
			limit = *s.Limit
		}
		jobs, err := db.FailedJobs(ctx, s.Table, limit)
		return object{"jobs": each(jobs, func(job seriatim.FailedJob) object {
			return object{"id": job.ID, "payload": textOf(job.Payload), "attempts": job.Attempts, "error": job.Error}
		})}, err
	case "stop_workers":
		db.StopWorkers()
		return nil, nil
	case "scan":
		entries, err := db.Scan(ctx, s.Table, selection(s)...)
		return object{"entries": format.entries(entries)}, err
	case "create_table":
		table := seriatim.TableInfo{Name: s.Table, Counters: s.Counters}
		if s.TimeToLiveMS != nil {
			table.TimeToLive = duration(*s.TimeToLiveMS)
		}
		return changed(db.CreateTable(ctx, table))
	case "empty_table":
		return changed(db.EmptyTable(ctx, s.Table))
	case "drop_table":
		return changed(db.DropTable(ctx, s.Table))
	case "wait_for_change":
		var seen []byte
		if s.Seen != nil {
			seen = []byte(keyOf(*s.Seen))
		}
		wait := seriatim.Forever
		if s.WaitMS != nil {
			wait = duration(*s.WaitMS)
		}
		value, err := db.WaitForChange(ctx, s.Table, key, seen, wait)
		return object{"value": textOf(value)}, err
	}
	return read(ctx, db, s, format)
}

func foundJob(found bool, err error) (object, error) { return object{"found": found}, err }

// callNested uses the database handle inside the function of a transaction, with the context that the run itself has got.
func callNested(ctx context.Context, db *seriatim.DB, s *step) error {
	view := db // for the calls without options
	if s.Independent {
		view = db.Independent()
	}
	switch key, options := s.Key.bytes(), txOptions(s); s.Call {
	case "get":
		_, err := view.Get(ctx, s.Table, key)
		return err
	case "count":
		_, err := view.Count(ctx, s.Table)
		return err
	case "wait_for_change":
		_, err := view.WaitForChange(ctx, s.Table, key, nil, seriatim.Forever)
		return err
	case "snapshot":
		snapshot, err := db.Snapshot(ctx, options...)
		if err != nil {
			return err
		}
		return snapshot.Close()
	case "put":
		return db.Put(ctx, s.Table, key, s.value(), options...)
	case "run":
		return db.Run(ctx, func(tx *seriatim.TableTx) error { return tx.Put(s.Table, key, s.value()) }, options...)
	case "create_table":
		_, err := db.CreateTable(ctx, seriatim.TableInfo{Name: s.Table}, options...)
		return err
	}
	return errors.New("unknown nested call " + s.Call)
}

func feedOptions(s *step) (options []seriatim.FeedOption) {
	if s.Tables != nil && len(s.Tables) == 0 {
		options = append(options, seriatim.FromTables())
	}
	for _, selected := range s.Tables {
		switch prefix := selected.Prefix; {
		case prefix == nil:
			options = append(options, seriatim.FromTables(selected.Table))
		case prefix.tuple != nil:
			options = append(options, seriatim.FromTuplePrefix(selected.Table, prefix.tuple...))
		default:
			options = append(options, seriatim.FromPrefix(selected.Table, prefix.bytes()))
		}
	}
	if s.Topics != nil {
		options = append(options, seriatim.FromTopics(s.Topics...))
	}
	if s.Drops {
		options = append(options, seriatim.Drops())
	}
	return options
}

func consumeOptions(s *step) (options []seriatim.ConsumeOption) {
	for _, option := range feedOptions(s) {
		options = append(options, option)
	}
	for _, option := range txOptions(s) {
		options = append(options, option)
	}
	if s.Copy != nil && !*s.Copy {
		options = append(options, seriatim.NoCopy())
	}
	if s.Pieces {
		options = append(options, seriatim.Pieces())
	}
	if s.Rebuilds != nil {
		options = append(options, seriatim.Rebuilds(s.Rebuilds...))
	}
	if s.IdleMS != nil {
		options = append(options, seriatim.UntilIdle(duration(*s.IdleMS)))
	}
	if s.Batch != nil {
		options = append(options, seriatim.BatchSize(*s.Batch))
	}
	return options
}

func enqueueOptions(s *step, ofTransaction []seriatim.TxOption) (options []seriatim.EnqueueOption) {
	for _, option := range ofTransaction {
		options = append(options, option)
	}
	if s.DelayMS != nil {
		options = append(options, seriatim.Delay(duration(*s.DelayMS)))
	}
	return options
}

// workOptions does not use txOptions, because `queue` and `attempts` mean something else in `table_work`.
func workOptions(s *step) (options []seriatim.WorkOption) {
	if s.LeaseMS != nil {
		options = append(options, seriatim.LeaseFor(duration(*s.LeaseMS)))
	}
	if s.TimeLimitMS != nil {
		options = append(options, seriatim.TimeLimit(duration(*s.TimeLimitMS)))
	}
	if s.RetryPauseMS != nil {
		options = append(options, seriatim.RetryPause(duration(*s.RetryPauseMS)))
	}
	if s.Concurrency != nil {
		options = append(options, seriatim.Concurrency(*s.Concurrency))
	}
	if s.Attempts != nil {
		options = append(options, seriatim.MaxAttempts(*s.Attempts))
	}
	if s.IdleMS != nil {
		options = append(options, seriatim.UntilIdle(duration(*s.IdleMS)))
	}
	return options
}

// A trace records the attempts of one client.
type trace struct {
	mu       sync.Mutex
	attempts []object
}

func (t *trace) record(_ context.Context, a seriatim.Attempt) {
	described := object{
		"label": a.Label, "attempt": a.Number, "pointer": orNull(number(a.ID)), "error": nil, "committed": a.Committed, "will_retry": a.WillRetry,
		"start_ms": a.Start.UnixMilli(), "duration_ms": float64(a.Duration) / float64(time.Millisecond),
	}
	if a.Err != nil {
		described["error"] = describe(a.Err, "")["kind"]
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.attempts = append(t.attempts, described)
}

func (t *trace) take() []object {
	t.mu.Lock()
	defer t.mu.Unlock()
	taken := append([]object{}, t.attempts...)
	t.attempts = nil
	return taken
}

// A testStandIn is the test that package seriatimtest expects. The step `close` ends it.
type testStandIn struct {
	testing.TB
	cleanups []func()
	err      error
}

func (t *testStandIn) Helper()                           {}
func (t *testStandIn) Cleanup(cleanup func())            { t.cleanups = append(t.cleanups, cleanup) }
func (t *testStandIn) Errorf(format string, args ...any) { t.err = fmt.Errorf(format, args...) }

func (t *testStandIn) Fatalf(format string, args ...any) {
	t.Errorf(format, args...)
	runtime.Goexit()
}

// start starts a temporary server in a goroutine of its own, which Fatalf may end.
func (t *testStandIn) start() (address string, _ error) {
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		address = seriatimtest.Start(t)
	}()
	<-ended
	return address, t.err
}

func (t *testStandIn) end() error {
	for _, cleanup := range t.cleanups {
		cleanup()
	}
	t.cleanups = nil
	return t.err
}
