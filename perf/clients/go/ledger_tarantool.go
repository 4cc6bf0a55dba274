package main

import (
	"context"

	"github.com/tarantool/go-tarantool/v3"
)

func init() { ledgers["tarantool"] = connectTarantoolLedger }

// tarantoolLedger calls the functions of perf/runner/tarantool.lua. Its client pipelines all callers on one connection.
type tarantoolLedger struct{ conn *tarantool.Connection }

func connectTarantoolLedger(ctx context.Context, address string) (ledger, error) {
	conn, err := tarantool.Connect(ctx, tarantool.NetDialer{Address: address}, tarantool.Opts{SkipSchema: true})
	return tarantoolLedger{conn}, err
}

func (l tarantoolLedger) call[Result any](function string, arguments ...any) (Result, error) {
	reply := l.conn.Do(tarantool.NewCallRequest(function).Args(arguments))
	defer reply.Release()
	var results [1]Result
	err := reply.GetTyped(&results)
	return results[0], err
}

func (l tarantoolLedger) open(_ context.Context, first, count uint32) error {
	_, err := l.call[bool]("open", first, count, openingBalance)
	return err
}

func (l tarantoolLedger) pay(_ context.Context, p payment) error {
	outcome, err := l.call[int]("pay", p.id, p.payer, p.payee, p.amount)
	if err != nil {
		return err
	}
	return scriptOutcomes[outcome]
}

func (l tarantoolLedger) balances(_ context.Context, first, count uint32) ([]int64, error) {
	return l.call[[]int64]("balances", first, count)
}
