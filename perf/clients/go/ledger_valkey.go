package main

import (
	"context"
	"strconv"

	"github.com/valkey-io/valkey-go"
)

func init() { ledgers["redis"] = connectValkeyLedger }

// payScript gets the keys of the record, the payer and the payee, and then the record and the amount. It returns an index of
// scriptOutcomes. A record's key is longer than an account's, so the two kinds never meet.
const payScript = `
if tonumber(redis.call('GET', KEYS[2])) < tonumber(ARGV[2]) then return 1 end
if not redis.call('SET', KEYS[1], ARGV[1], 'NX') then return 2 end
redis.call('DECRBY', KEYS[2], ARGV[2])
redis.call('INCRBY', KEYS[3], ARGV[2])
return 0`

// scriptOutcomes has the meaning of each result of Valkey's script and of Tarantool's function.
var scriptOutcomes = [...]error{nil, errOverdraft, errUsedID}

// valkeyLedger uses Valkey's own client, which pipelines all callers on one connection, as Seriatim's does.
type valkeyLedger struct {
	client     valkey.Client
	scriptHash string
}

func connectValkeyLedger(ctx context.Context, address string) (ledger, error) {
	const oneConnection = -1
	client, err := valkey.NewClient(valkey.ClientOption{
		InitAddress: []string{address}, ForceSingleClient: true, DisableCache: true, PipelineMultiplex: oneConnection,
	})
	if err != nil {
		return nil, err
	}
	hash, err := client.Do(ctx, client.B().ScriptLoad().Script(payScript).Build()).ToString()
	return valkeyLedger{client, hash}, err
}

func (l valkeyLedger) open(ctx context.Context, first, count uint32) error {
	pairs := l.client.B().Mset().KeyValue()
	for _, key := range accountKeys(first, count) {
		pairs = pairs.KeyValue(key, strconv.Itoa(openingBalance))
	}
	return l.client.Do(ctx, pairs.Build()).Error()
}

func (l valkeyLedger) pay(ctx context.Context, p payment) error {
	call := l.client.B().Evalsha().Sha1(l.scriptHash).Numkeys(3).Key(p.key(), accountKey(p.payer), accountKey(p.payee))
	outcome, err := l.client.Do(ctx, call.Arg(string(p.record()), strconv.FormatInt(p.amount, 10)).Build()).AsInt64()
	if err != nil {
		return err
	}
	return scriptOutcomes[outcome]
}

func (l valkeyLedger) balances(ctx context.Context, first, count uint32) ([]int64, error) {
	return l.client.Do(ctx, l.client.B().Mget().Key(accountKeys(first, count)...).Build()).AsIntSlice()
}
