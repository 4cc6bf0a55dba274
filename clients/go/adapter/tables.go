package main

import (
	"bytes"
	"context"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"sync"
	"time"
	"unicode/utf8"

	"seriatim.example/seriatim"
)

// tableFields are the fields of the steps and the operations on tables.
type tableFields struct {
	Do                              *step
	Table, Value, Topic, Payload    string
	Holder, After, Position, Name   string
	Cursor, Call                    string
	Seen                            *string
	Key                             tableKey
	Keys                            []tableKey
	Prefix, Start, End              *tableKey
	IdempotencyKey                  *tableKey `json:"idempotency_key"`
	Attempts, Times, Limit, Batch   *int
	Fingerprint                     *tableKey
	Pieces, Independent, Done       bool
	Reverse, Counters, Drops, Trace bool
	Serializable, Copy, Saves       *bool
	Tables                          []*step
	Topics, Packed, Rebuilds        []string
	Tuples                          json.RawMessage // a list in `tuple_pack`, and otherwise a boolean
	Amount                          int64           `json:",string"`
	AtLeast                         *int64          `json:"at_least,string"`
	AtMost                          *int64          `json:"at_most,string"`
	WaitMS                          *float64        `json:"wait_ms"`
	IdleMS                          *float64        `json:"idle_ms"`
	LeaseMS                         *float64        `json:"lease_ms"`
	TimeLimitMS                     *float64        `json:"time_limit_ms"`
	RetryPauseMS                    *float64        `json:"retry_pause_ms"`
	Concurrency                     *int
	DelayMS                         *float64 `json:"delay_ms"`
	DeadlineMS                      *float64 `json:"deadline_ms"`
	TimeToLiveMS                    *float64 `json:"time_to_live_ms"`
}

// bounds returns false for an add without any.
func (s *step) bounds() (seriatim.Bounds, bool) {
	switch {
	case s.AtLeast != nil && s.AtMost != nil:
		return seriatim.Between(*s.AtLeast, *s.AtMost), true
	case s.AtLeast != nil:
		return seriatim.AtLeast(*s.AtLeast), true
	case s.AtMost != nil:
		return seriatim.AtMost(*s.AtMost), true
	}
	return seriatim.Unbounded(), false
}

// pendingNumbers has each *seriatim.PendingNumber under the count of its operation.
var pendingNumbers sync.Map

func (s *step) keepPending(number *seriatim.PendingNumber, err error) error {
	pendingNumbers.Store(s.Count, number)
	return err
}

func (s *step) value() []byte {
	if s.Times != nil {
		return bytes.Repeat([]byte(keyOf(s.Value)), *s.Times)
	}
	return []byte(keyOf(s.Value))
}

// These are the names under which the adapter keeps what belongs to a client.
func traceOf(client string) string { return "the trace of " + client }
func testOf(client string) string  { return "the test of " + client }

func (a *adapter) openTemporary(ctx context.Context, s *step) (object, error) {
	test := new(testStandIn)
	address, err := test.start()
	if err != nil {
		return nil, err
	}
	a.named.Store(testOf(s.Client), test)
	s.Addresses = []string{address}
	return object{"address": address}, a.connect(ctx, s)
}

func textOf(value []byte) any {
	if value == nil {
		return nil
	} else if !utf8.Valid(value) || bytes.HasPrefix(value, []byte("hex:")) {
		return "hex:" + hex.EncodeToString(value)
	}
	return string(value)
}

func each[A, B any](all []A, convert func(A) B) []B {
	converted := make([]B, len(all))
	for i, one := range all {
		converted[i] = convert(one)
	}
	return converted
}

func (a *adapter) doWithTables(ctx context.Context, db *seriatim.DB, s *step) (object, error) {
	switch s.Op {
	case "close":
		err := db.Close()
		if test := lookUp[*testStandIn](a, testOf(s.Client)); test != nil {
			err = errors.Join(err, test.end())
		}
		return nil, err
	case "table_run":
		function := func(tx *seriatim.TableTx) error {
			return a.operate(ctx, s, &operator{adapter: a, db: db, reader: &tx.TableReader, tx: tx})
		}
		if !s.Done {
			return nil, db.Run(ctx, function, txOptions(s)...)
		}
		done, err := db.Commit(ctx, function, txOptions(s)...)
		return object{"position": orNull(done.Position), "pointer": orNull(number(done.ID)), "attempts": done.Attempts}, err
	case "table_consume":
		return nil, db.Consume(ctx, s.Name, func(tx *seriatim.TableTx, commit seriatim.Commit) error {
			described := formatOf(s).commit(commit)
			if number, isLast := tx.Piece(); number > 0 {
				described["piece"] = object{"number": number, "is_last": isLast}
			}
			return a.operate(ctx, s, &operator{adapter: a, db: db, reader: &tx.TableReader, tx: tx, commit: described})
		}, consumeOptions(s)...)
	case "table_work":
		return nil, a.work(ctx, db, s)
	case "table_call":
		format := formatOf(s.Do)
		result, err := callHandle(ctx, db, s.Do, format)
		return result, firstError(err, format.err)
	case "table_attempts":
		return object{"attempts": lookUp[*trace](a, traceOf(s.Client)).take()}, nil
	case "table_snapshot":
		snapshot, err := db.Snapshot(ctx, txOptions(s)...)
		if err != nil {
			return nil, err
		}
		defer snapshot.Close()
		return nil, a.operate(ctx, s, &operator{reader: &snapshot.TableReader})
	case "table_follow":
		follower, err := db.FollowWith(ctx, seriatim.FollowOptions{Holder: s.Holder, After: s.After}, feedOptions(s)...)
		if err != nil {
			return nil, err
		}
		return nil, a.operate(ctx, s, &operator{follower: follower})
	case "table_get":
		values, err := db.GetMany(ctx, s.Table, each(s.Keys, tableKey.bytes)...)
		return object{"values": each(values, textOf)}, err
	case "table_settle":
		outcome, err := db.Settle(ctx, uint64(s.Pointer))
		return object{"committed": outcome == seriatim.Committed}, err
	case "table_list":
		tables, err := db.Tables(ctx)
		return object{"tables": each(tables, func(t seriatim.TableInfo) object {
			return object{"name": t.Name, "counters": t.Counters, "time_to_live_ms": orNull(t.TimeToLive.Milliseconds())}
		})}, err
	case "table_remove_holder":
		return nil, db.RemoveHolder(ctx, s.Holder)
	}
	return nil, fmt.Errorf("unknown op %q", s.Op)
}

// work runs a worker that leaves each job, and the transaction that finishes it, to the driver.
func (a *adapter) work(ctx context.Context, db *seriatim.DB, s *step) error {
	return db.Work(ctx, *s.Queue, func(ctx context.Context, job seriatim.Job) (func(*seriatim.TableTx) error, error) {
		described := object{"id": job.ID, "payload": textOf(job.Payload), "attempt": job.Attempt}
		err := a.ask(object{"method": "operate", "step": s.ID, "job": described}).failure()
		if err != nil || s.Saves != nil && !*s.Saves {
			return nil, err
		}
		return func(tx *seriatim.TableTx) error {
			return a.operate(ctx, s, &operator{adapter: a, db: db, reader: &tx.TableReader, tx: tx, performed: job.ID})
		}, nil
	}, workOptions(s)...)
}

// operate does the driver's operations, until an answer has none.
func (a *adapter) operate(ctx context.Context, s *step, o *operator) (last error) {
	call := object{"method": "operate", "step": s.ID}
	if o.commit != nil {
		call["commit"] = o.commit
	}
	if o.performed != "" {
		call["performed"] = o.performed
	}
	for {
		answer := a.ask(call)
		delete(call, "commit")
		delete(call, "performed")
		if answer.Do == nil {
			return answer.failure()
		} else if answer.Do.Op == "rethrow" {
			return last
		}
		format := formatOf(answer.Do)
		result, err := o.do(ctx, answer.Do, format)
		err = firstError(err, format.err)
		call["last"], last = report(answer.Do.Op, result, err), err
	}
}

// An operator is a transaction, a snapshot or a follower.
type operator struct {
	adapter   *adapter
	db        *seriatim.DB
	commit    object // that a consumer's function has got
	performed string // the ID of the job that a worker's transaction finishes
	reader    *seriatim.TableReader
	tx        *seriatim.TableTx
	scan      *seriatim.Scan
	follower  *seriatim.Follower
}

func (o *operator) do(ctx context.Context, s *step, format *keyFormat) (object, error) {
	switch key := s.Key.bytes(); s.Op {
	case "put":
		return nil, put(o.tx, s)
	case "delete":
		return nil, o.tx.Delete(s.Table, key)
	case "delete_range":
		count, err := o.tx.DeleteRange(ctx, s.Table, selection(s)...)
		return object{"count": count}, err
	case "insert":
		return nil, o.tx.Insert(s.Table, key, s.value())
	case "expect":
		return nil, o.tx.Expect(s.Table, key, s.value())
	case "expect_absent":
		return nil, o.tx.ExpectAbsent(s.Table, key)
	case "expect_present":
		return nil, o.tx.ExpectPresent(s.Table, key)
	case "add":
		if bounds, ok := s.bounds(); ok {
			return nil, o.tx.AddWithin(s.Table, key, s.Amount, bounds)
		}
		return nil, o.tx.Add(s.Table, key, s.Amount)
	case "add_and_get":
		bounds, _ := s.bounds()
		return nil, s.keepPending(o.tx.AddAndGet(s.Table, key, s.Amount, bounds))
	case "append":
		return nil, s.keepPending(o.tx.Append(s.Table, seriatim.Key(s.Topic), s.value()))
	case "set_counter":
		return nil, o.tx.SetCounter(s.Table, key, s.Amount)
	case "emit":
		return nil, o.tx.Emit(s.Topic, []byte(keyOf(s.Payload)))
	case "enqueue":
		id, err := o.tx.EnqueueJob(s.Table, []byte(keyOf(s.Payload)), enqueueOptions(s, nil)...)
		return object{"id": id}, err
	case "cancel_job":
		return foundJob(o.tx.CancelJob(ctx, s.Table, s.ID.job))
	case "retry_job":
		return foundJob(o.tx.RetryJob(ctx, s.Table, s.ID.job))
	case "set_result":
		return nil, o.tx.SetResult(ctx, s.value())
	case "nested":
		if s.Client != "" {
			return nil, callNested(ctx, lookUp[*seriatim.DB](o.adapter, s.Client), s)
		}
		return nil, callNested(ctx, o.db, s)
	case "scan":
		o.scan = o.reader.Scan(s.Table, selection(s)...)
		return nil, o.scan.Err()
	case "next":
		return object{"entries": format.entries(entriesOf(ctx, o.scan, s.Count))}, o.scan.Err()
	case "poll":
		var wait time.Duration
		if s.WaitMS != nil {
			wait = duration(*s.WaitMS)
		}
		commits, err := o.follower.Poll(ctx, wait)
		return object{"position": o.follower.Position(), "commits": each(commits, format.commit)}, err
	case "acknowledge":
		return nil, o.follower.Acknowledge(ctx, s.Position)
	case "first_copy":
		snapshot, err := o.follower.FirstCopy(ctx)
		if err != nil {
			return nil, err
		}
		defer snapshot.Close()
		scan := snapshot.Scan(s.Table)
		return object{"position": o.follower.Position(), "entries": format.entries(entriesOf(ctx, scan, math.MaxInt))}, scan.Err()
	}
	return read(ctx, o.reader, s, format)
}

func put(tx *seriatim.TableTx, s *step) (err error) {
	value := s.value()
	for _, key := range s.Keys {
		if s.TimeToLiveMS != nil {
			err = tx.PutExpiring(s.Table, key.bytes(), value, duration(*s.TimeToLiveMS))
		} else {
			err = tx.Put(s.Table, key.bytes(), value)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func firstError(err, other error) error {
	if err != nil {
		return err
	}
	return other
}

func entriesOf(ctx context.Context, scan *seriatim.Scan, count int) (entries []seriatim.Entry) {
	for len(entries) < count && scan.Next(ctx) {
		entries = append(entries, scan.Entry())
	}
	return entries
}

func (f *keyFormat) commit(c seriatim.Commit) object {
	messages := each(c.Messages, func(m seriatim.Message) object { return object{"topic": m.Topic, "payload": textOf(m.Payload)} })
	var cleared any
	changes := []object{}
	for _, change := range c.Changes {
		if change.Kind == seriatim.ChangeEmpty || change.Kind == seriatim.ChangeDrop {
			cleared = object{"table": change.Table, "dropped": change.Kind == seriatim.ChangeDrop}
		} else {
			changes = append(changes, f.change(change))
		}
	}
	return object{
		"position": c.Position, "pointer": number(c.ID), "label": c.Label, "token_name": c.TokenName,
		"changes": changes, "messages": messages, "is_copy": c.IsCopy(), "cleared": cleared, "piece": nil,
	}
}

func (f *keyFormat) change(c seriatim.Change) object {
	described := object{"table": c.Table, "key": f.key(c.Key), "kind": c.Kind.String()}
	switch c.Kind {
	case seriatim.ChangePut:
		described["value"] = textOf(c.Value)
	case seriatim.ChangeAdd:
		described["amount"] = fmt.Sprint(c.Amount)
	}
	return described
}
