package main

import (
	"bytes"
	"context"
	"encoding/hex"
	"fmt"
	"math"
	"unicode/utf8"

	"seriatim.example/seriatim"
)

// tableFields are the fields of the steps and the operations on tables.
type tableFields struct {
	Do                                *step
	Table, Key, Value, Topic, Payload string
	Prefix, Start                     string
	Holder, After, Position           string
	End                               *string
	Keys                              []string
	Attempts, Times, Limit            *int
	Serializable                      bool
	Amount                            int64   `json:",string"`
	WaitMS                            float64 `json:"wait_ms"`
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
		return nil, db.Close()
	case "table_run":
		return nil, db.Run(ctx, func(tx *seriatim.TableTx) error {
			return a.operate(ctx, s, &operator{reader: &tx.TableReader, tx: tx})
		}, txOptions(s)...)
	case "table_snapshot":
		snapshot, err := db.Snapshot(ctx, txOptions(s)...)
		if err != nil {
			return nil, err
		}
		defer snapshot.Close()
		return nil, a.operate(ctx, s, &operator{reader: &snapshot.TableReader})
	case "table_follow":
		follower, err := db.Follow(ctx, seriatim.FollowOptions{Holder: s.Holder, After: s.After})
		if err != nil {
			return nil, err
		}
		return nil, a.operate(ctx, s, &operator{follower: follower})
	case "table_get":
		values, err := db.GetMany(ctx, s.Table, each(s.Keys, keyOf)...)
		return object{"values": each(values, textOf)}, err
	case "table_settle":
		outcome, err := db.Settle(ctx, uint64(s.Pointer))
		return object{"committed": outcome == seriatim.Committed}, err
	case "table_list":
		tables, err := db.Tables(ctx)
		return object{"tables": each(tables, func(t seriatim.TableInfo) object { return object{"name": t.Name, "counters": t.Counters} })}, err
	case "table_remove_holder":
		return nil, db.RemoveHolder(ctx, s.Holder)
	}
	return nil, fmt.Errorf("unknown op %q", s.Op)
}

// operate does the driver's operations, until an answer has none.
func (a *adapter) operate(ctx context.Context, s *step, o *operator) (last error) {
	for call := (object{"method": "operate", "step": s.ID}); ; {
		answer := a.ask(call)
		if answer.Do == nil {
			return answer.failure()
		} else if answer.Do.Op == "rethrow" {
			return last
		}
		result, err := o.do(ctx, answer.Do)
		call["last"], last = report(answer.Do.Op, result, err), err
	}
}

// An operator is a transaction, a snapshot or a follower.
type operator struct {
	reader   *seriatim.TableReader
	tx       *seriatim.TableTx
	scan     *seriatim.Scan
	follower *seriatim.Follower
}

func (o *operator) do(ctx context.Context, s *step) (object, error) {
	switch key := keyOf(s.Key); s.Op {
	case "get":
		value, err := o.reader.Get(ctx, s.Table, key)
		return object{"value": textOf(value)}, err
	case "get_many":
		values, err := o.reader.GetMany(ctx, s.Table, each(s.Keys, keyOf)...)
		return object{"values": each(values, textOf)}, err
	case "counter":
		value, err := o.reader.Counter(ctx, s.Table, key)
		return object{"value": fmt.Sprint(value)}, err
	case "put":
		value := []byte(keyOf(s.Value))
		if s.Times != nil {
			value = bytes.Repeat(value, *s.Times)
		}
		for _, key := range s.Keys {
			if err := o.tx.Put(s.Table, keyOf(key), value); err != nil {
				return nil, err
			}
		}
		return nil, nil
	case "delete":
		return nil, o.tx.Delete(s.Table, key)
	case "add":
		return nil, o.tx.Add(s.Table, key, s.Amount)
	case "set_counter":
		return nil, o.tx.SetCounter(s.Table, key, s.Amount)
	case "emit":
		return nil, o.tx.Emit(s.Topic, []byte(keyOf(s.Payload)))
	case "scan":
		options := []seriatim.ScanOption{seriatim.Prefix(keyOf(s.Prefix)), seriatim.StartAt(keyOf(s.Start))}
		if s.End != nil {
			options = append(options, seriatim.EndBefore(keyOf(*s.End)))
		}
		if s.Limit != nil {
			options = append(options, seriatim.Limit(*s.Limit))
		}
		o.scan = o.reader.Scan(s.Table, options...)
		return nil, o.scan.Err()
	case "next":
		return object{"entries": entriesOf(ctx, o.scan, s.Count)}, o.scan.Err()
	case "poll":
		commits, err := o.follower.Poll(ctx, duration(s.WaitMS))
		return object{"position": o.follower.Position(), "commits": each(commits, commitOf)}, err
	case "acknowledge":
		return nil, o.follower.Acknowledge(ctx, s.Position)
	case "first_copy":
		snapshot, err := o.follower.FirstCopy(ctx)
		if err != nil {
			return nil, err
		}
		defer snapshot.Close()
		scan := snapshot.Scan(s.Table)
		return object{"position": o.follower.Position(), "entries": entriesOf(ctx, scan, math.MaxInt)}, scan.Err()
	}
	return nil, fmt.Errorf("unknown operation %q", s.Op)
}

func entriesOf(ctx context.Context, scan *seriatim.Scan, count int) [][2]any {
	entries := [][2]any{}
	for len(entries) < count && scan.Next(ctx) {
		entries = append(entries, [2]any{textOf([]byte(scan.Entry().Key)), textOf(scan.Entry().Value)})
	}
	return entries
}

func commitOf(c seriatim.Commit) object {
	messages := each(c.Messages, func(m seriatim.Message) object { return object{"topic": m.Topic, "payload": textOf(m.Payload)} })
	return object{
		"position": c.Position, "pointer": number(c.ID), "label": c.Label, "token_name": c.TokenName,
		"changes": each(c.Changes, changeOf), "messages": messages,
	}
}

func changeOf(c seriatim.Change) object {
	described := object{"table": c.Table, "key": textOf([]byte(c.Key)), "kind": c.Kind.String()}
	switch c.Kind {
	case seriatim.ChangePut:
		described["value"] = textOf(c.Value)
	case seriatim.ChangeAdd:
		described["amount"] = fmt.Sprint(c.Amount)
	}
	return described
}
