package main

import (
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"log"
	"log/slog"
	"os"
	"strings"
	"sync"
	"time"

	"seriatim.example/seriatim"
)

func duration(ms float64) time.Duration { return time.Duration(ms * float64(time.Millisecond)) }

// hexKeys holds the keys that were given in hexadecimal. To the client, text and bytes are both strings.
var hexKeys sync.Map

func keyOf(name string) string {
	digits, isHex := strings.CutPrefix(name, "hex:")
	if !isHex {
		hexKeys.Delete(name)
		return name
	}
	key, err := hex.DecodeString(digits)
	if err != nil {
		log.Fatal(err)
	}
	hexKeys.Store(string(key), name)
	return string(key)
}

func nameOfKey(key string) any {
	if name, ok := hexKeys.Load(key); ok {
		return name
	}
	return key
}

// lookUp returns the zero value if the name stands for nothing of that type.
func lookUp[T any](a *adapter, name string) T {
	value, _ := a.named.Load(name)
	typed, _ := value.(T)
	return typed
}

func (a *adapter) do(ctx context.Context, s *step) (object, error) {
	tx := lookUp[*seriatim.Tx](a, s.Tx)
	switch s.Op {
	case "connect", "open_tables":
		return nil, a.connect(ctx, s)
	case "open_temporary":
		return a.openTemporary(ctx, s)
	case "tuple_pack":
		return packTuples(s)
	case "tuple_unpack":
		return unpackTuples(s)
	case "begin":
		return a.begin(ctx, s)
	case "change":
		return nil, change(tx, s)
	case "visible":
		return visible(tx, lookUp[*seriatim.Snapshot](a, s.Tx), s.Versions)
	case "invalid":
		return object{"invalid": lookUp[*seriatim.Snapshot](a, s.Tx).IsInvalid(uint64(s.Pointer))}, nil
	case "pointer":
		return object{"pointer": number(tx.WritePointer())}, nil
	case "checkpoint":
		pointer, err := tx.Checkpoint(ctx)
		return object{"pointer": number(pointer)}, err
	case "commit", "record", "abort", "abort_after_rollback", "invalidate", "end":
		if !s.Keep {
			a.named.Delete(s.Tx)
		}
		if tx == nil { // a snapshot
			return nil, nil
		}
		return finish(ctx, tx, s)
	case "try_record":
		return nil, record(ctx, tx, s)
	case "end_chain":
		lookUp[*seriatim.Chain](a, s.Chain).Close(ctx)
		return nil, nil
	case "stop":
		if stop, ok := a.stops.Load(s.Step); ok {
			return nil, stop.(func() error)()
		}
		return nil, fmt.Errorf("step %d cannot be stopped", s.Step.step)
	}
	if db := lookUp[*seriatim.DB](a, s.Client); db != nil {
		return a.doWithTables(ctx, db, s)
	}
	return a.doWithClient(ctx, lookUp[*seriatim.Client](a, s.Client), s)
}

func (a *adapter) doWithClient(ctx context.Context, client *seriatim.Client, s *step) (object, error) {
	switch s.Op {
	case "close":
		return nil, client.Close()
	case "run":
		return a.run(ctx, client, s)
	case "chain":
		chain, err := client.NewChain(seriatim.Deferred())
		a.named.Store(s.Chain, chain)
		return nil, err
	case "snapshot":
		snapshot, err := client.Snapshot(ctx)
		a.named.Store(s.Tx, snapshot)
		return nil, err
	case "status":
		return statusOf(client.Status(ctx, uint64(s.Pointer)))
	case "settle":
		return statusOf(client.Settle(ctx, uint64(s.Pointer)))
	case "timestamps":
		first, err := client.Timestamps(ctx, s.Count)
		return object{"first": number(first)}, err
	case "lease_batches":
		return batchesOf(client.LeaseBatches(ctx, s.Stores, 1000, 30*time.Second))
	case "batch_applied":
		return statusOf(client.BatchApplied(ctx, uint64(s.Pointer), seriatim.AllParts))
	case "register_store":
		isNew, err := client.RegisterStore(ctx, s.Store)
		return object{"new": isNew}, err
	case "clean_bound":
		bound, err := client.CleanBound(ctx)
		return object{"clean": number(bound.Clean), "visibility": number(bound.Visibility)}, err
	case "store_cleaned":
		return nil, client.StoreCleaned(ctx, s.Store, uint64(s.Bound))
	}
	return nil, fmt.Errorf("unknown op %q", s.Op)
}

func (a *adapter) connect(ctx context.Context, s *step) error {
	var options []seriatim.Option
	if os.Getenv("ADAPTER_WARNINGS") == "" { // The driver makes participants fail on purpose.
		options = append(options, seriatim.WithLogger(slog.New(slog.NewTextHandler(io.Discard, nil))))
	}
	if s.Label != nil {
		options = append(options, seriatim.WithLabel(*s.Label))
	}
	if s.TimeoutMS != nil {
		options = append(options, seriatim.WithTimeout(duration(*s.TimeoutMS)))
	}
	if s.ReplyTimeoutMS != nil {
		options = append(options, seriatim.WithReplyTimeout(duration(*s.ReplyTimeoutMS)))
	}
	if s.Token != nil {
		options = append(options, seriatim.WithToken(*s.Token))
	}
	if s.CAFile != nil {
		options = append(options, seriatim.WithCAFile(*s.CAFile))
	}
	if s.TrustNetwork {
		options = append(options, seriatim.WithTrustNetwork())
	}
	if s.Trace {
		recorded := new(trace)
		a.named.Store(traceOf(s.Client), recorded)
		options = append(options, seriatim.WithAttemptObserver(recorded.record))
	}
	if s.Op != "connect" {
		db, err := seriatim.OpenTables(ctx, strings.Join(s.Addresses, ","), options...)
		a.named.Store(s.Client, db)
		return err
	}
	client, err := seriatim.Connect(ctx, strings.Join(s.Addresses, ","), options...)
	a.named.Store(s.Client, client)
	return err
}

func txOptions(s *step) (options []seriatim.TxOption) {
	if s.Label != nil {
		options = append(options, seriatim.Label(*s.Label))
	}
	if s.LifetimeMS != nil {
		options = append(options, seriatim.Lifetime(duration(*s.LifetimeMS)))
	}
	if s.Queue != nil {
		options = append(options, seriatim.Queue(keyOf(*s.Queue)))
	}
	if s.Retries != nil {
		options = append(options, seriatim.Retries(*s.Retries))
	}
	if s.Attempts != nil {
		options = append(options, seriatim.Retries(*s.Attempts-1))
	}
	if s.Serializable != nil && *s.Serializable {
		options = append(options, seriatim.Serializable())
	} else if s.Serializable != nil {
		options = append(options, seriatim.SnapshotIsolation())
	}
	if s.Fingerprint != nil {
		options = append(options, seriatim.Fingerprint(s.Fingerprint.bytes()))
	}
	if s.IdempotencyKey != nil {
		options = append(options, seriatim.IdempotencyKey(s.IdempotencyKey.bytes()))
	}
	if s.Independent {
		options = append(options, seriatim.Independent())
	}
	if s.Long {
		options = append(options, seriatim.Long())
	}
	if s.Deferred {
		options = append(options, seriatim.Deferred())
	}
	if s.Detached {
		options = append(options, seriatim.Detached())
	}
	return options
}

func (a *adapter) begin(ctx context.Context, s *step) (result object, err error) {
	var tx *seriatim.Tx
	if s.Chain != "" {
		tx, err = lookUp[*seriatim.Chain](a, s.Chain).Begin(ctx)
	} else {
		tx, err = lookUp[*seriatim.Client](a, s.Client).Begin(ctx, txOptions(s)...)
	}
	if err != nil {
		return nil, err
	}
	a.named.Store(s.Tx, tx)
	tx.WritePointer()
	return object{"pointer": number(tx.ID())}, a.enlist(tx, s)
}

type namedStore struct {
	store
	registered string
}

func (s namedStore) StoreName() string { return s.registered }

func (a *adapter) enlist(tx *seriatim.Tx, s *step) (err error) {
	for _, name := range s.Participants {
		var p seriatim.Participant = store{a, name}
		if s.Store != "" {
			p = namedStore{store{a, name}, s.Store}
		}
		err = errors.Join(err, tx.Enlist(p))
	}
	for _, name := range s.Undo {
		undo := store{a, name}
		err = errors.Join(err, tx.OnRollback(func(ctx context.Context) error { return undo.Rollback(ctx, tx) }))
	}
	return err
}

func (a *adapter) run(ctx context.Context, client *seriatim.Client, s *step) (object, error) {
	attempts, wrapped := 0, 0
	err := client.Run(ctx, func(tx *seriatim.Tx) error {
		attempts++
		name := fmt.Sprintf("run-%d-%d", s.ID.step, attempts)
		a.named.Store(name, tx)
		defer a.named.Delete(name)
		if err := a.enlist(tx, s); err != nil {
			return err
		}
		if err := a.call(tx, object{"method": "attempt", "step": s.ID, "tx": name}); err != nil || !s.CommitAndWrap {
			return err
		}
		if err := tx.Commit(ctx); err != nil {
			wrapped++
			return fmt.Errorf("the adapter could not commit: %w", err)
		}
		return nil
	}, txOptions(s)...)
	if s.CommitAndWrap {
		return object{"wrapped": wrapped}, err
	}
	return nil, err
}

func record(ctx context.Context, tx *seriatim.Tx, s *step) error {
	writes := map[string][]byte{}
	for name, text := range decode[map[string]string](s.Parts) {
		writes[name] = []byte(text)
	}
	_, err := tx.Record(ctx, writes)
	return err
}

func change(tx *seriatim.Tx, s *step) error {
	keys := func(names []string) (all []string) {
		for _, name := range names {
			all = append(all, keyOf(name))
		}
		return all
	}
	return errors.Join(tx.Write(keys(s.Writes)...), tx.Read(keys(s.Reads)...), tx.Mark(keys(s.Marks)...),
		tx.Add(keys(s.Adds)...), tx.CheckAdds(keys(s.CheckAdds)...))
}

func visible(tx *seriatim.Tx, snapshot *seriatim.Snapshot, versions []number) (result object, err error) {
	answers := make([]bool, len(versions))
	for i, version := range versions {
		if tx != nil {
			answers[i], err = tx.Sees(uint64(version))
		} else {
			answers[i], err = snapshot.IsVisible(uint64(version))
		}
		if err != nil {
			return nil, err
		}
	}
	return object{"visible": answers}, nil
}

// finish is the last statement of a function that has deferred the rollback.
func finish(ctx context.Context, tx *seriatim.Tx, s *step) (object, error) {
	defer tx.Rollback(ctx)
	switch s.Op {
	case "commit":
		err := tx.Commit(ctx)
		return object{"csn": number(tx.CSN())}, err
	case "record":
		return nil, record(ctx, tx, s)
	case "abort":
		return nil, tx.Abort(ctx)
	case "abort_after_rollback":
		return nil, tx.AbortAfterRollback(ctx)
	case "invalidate":
		return nil, tx.Invalidate(ctx)
	}
	return nil, nil
}

func statusOf(status seriatim.Status, err error) (object, error) {
	result := object{"status": status.State.String()}
	if status.State == seriatim.StateCommitted {
		result["csn"] = number(status.CSN)
	}
	return result, err
}

func batchesOf(batches []seriatim.Batch, err error) (object, error) {
	described := []object{}
	for _, batch := range batches {
		parts := object{}
		for _, part := range batch.Parts {
			parts[part.Store] = string(part.Writes)
		}
		described = append(described, object{"pointer": number(batch.ID), "version": number(batch.Version), "parts": parts})
	}
	return object{"batches": described}, err
}
