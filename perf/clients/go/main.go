// Command bench measures the Go client, or Redis' official client on the same loop.
//
//	bench run|chain|redis|transfer|watch ADDRESS CALLERS WARMUP_SECS SECS
package main

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"log"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"sync"
	"time"

	"seriatim.example/seriatim"
)

// A caller does one durable write at a time. A transfer chooses its own keys.
type caller struct {
	write func(key string) error
	close func()
}

// shared is the client of all callers.
type shared struct {
	newCaller func() (caller, error)
	close     func() error
}

// sides gets further entries from redis.go, so that this file can be checked without compiling Redis' client.
var sides = map[string]func(ctx context.Context, address string, callers int) (shared, error){
	"run": connectRun, "chain": connectChain, "transfer": connectTransfer,
}

func main() {
	log.SetFlags(0)
	if len(os.Args) != 6 {
		log.Fatal("usage: bench run|chain|redis|transfer|watch ADDRESS CALLERS WARMUP_SECS SECS")
	}
	if err := bench(context.Background(), os.Args[1], os.Args[2], os.Args[3], os.Args[4], os.Args[5]); err != nil {
		log.Fatal(err)
	}
}

func bench(ctx context.Context, side, address, callersText, warmUpText, secsText string) error {
	count, countErr := strconv.Atoi(callersText)
	warmUp, warmUpErr := time.ParseDuration(warmUpText + "s")
	length, lengthErr := time.ParseDuration(secsText + "s")
	if err := errors.Join(countErr, warmUpErr, lengthErr); err != nil {
		return err
	}
	if sides[side] == nil || count < 1 {
		return errors.New("the side must be run, chain, redis, transfer or watch, and CALLERS at least 1")
	}
	client, err := sides[side](ctx, address, count)
	if err != nil {
		return err
	}
	defer client.close()

	start := time.Now().Add(warmUp)
	latencies, failures := make([][]time.Duration, count), make([]error, count)
	var callers sync.WaitGroup
	for i := range count {
		callers.Go(func() { latencies[i], failures[i] = loop(client.newCaller, start, start.Add(length)) })
	}
	callers.Wait()
	if err := errors.Join(failures...); err != nil {
		return err
	}
	all := slices.Concat(latencies...)
	if len(all) == 0 {
		return errors.New("no write finished in time")
	}
	slices.Sort(all)
	micros := func(percent int) float64 { return float64(all[len(all)*percent/100]) / float64(time.Microsecond) }
	fmt.Printf(`{"per_second":%.0f,"p50_us":%.1f,"p99_us":%.1f}`+"\n", float64(len(all))/length.Seconds(), micros(50), micros(99))
	return nil
}

func connectSeriatim(ctx context.Context, address string, newCaller func(*seriatim.Client) (caller, error)) (shared, error) {
	client, err := seriatim.Connect(ctx, address)
	if err != nil {
		return shared{}, err
	}
	return shared{func() (caller, error) { return newCaller(client) }, client.Close}, nil
}

func connectRun(ctx context.Context, address string, _ int) (shared, error) {
	return connectSeriatim(ctx, address, func(client *seriatim.Client) (caller, error) {
		write := func(key string) error { return client.Run(ctx, func(tx *seriatim.Tx) error { return tx.Write(key) }) }
		return caller{write, func() {}}, nil
	})
}

func connectChain(ctx context.Context, address string, _ int) (shared, error) {
	return connectSeriatim(ctx, address, func(client *seriatim.Client) (caller, error) {
		chain, err := client.NewChain()
		write := func(key string) error { return chain.Run(ctx, func(tx *seriatim.Tx) error { return tx.Write(key) }) }
		return caller{write, func() { chain.Close(ctx) }}, err
	})
}

func connectTransfer(ctx context.Context, address string, _ int) (shared, error) {
	db, err := seriatim.OpenTables(ctx, address)
	if err != nil {
		return shared{}, err
	}
	transfer := func(string) error {
		payer, payee := twoAccounts()
		return db.Run(ctx, func(tx *seriatim.TableTx) error {
			values, err := tx.GetMany(ctx, "accounts", payer, payee)
			if err != nil {
				return err
			}
			has, gets, err := moveOne(string(values[0]), string(values[1]))
			return errors.Join(err, tx.PutString("accounts", payer, has), tx.PutString("accounts", payee, gets))
		})
	}
	return shared{func() (caller, error) { return caller{transfer, func() {}}, nil }, db.Close}, nil
}

func twoAccounts() (payer, payee string) {
	const accounts = 100_000
	first := rand.IntN(accounts)
	return "account:" + strconv.Itoa(first), "account:" + strconv.Itoa((first+1+rand.IntN(accounts-1))%accounts)
}

// moveOne returns the new balances.
func moveOne(from, to string) (string, string, error) {
	has, fromErr := strconv.Atoi(from)
	gets, toErr := strconv.Atoi(to)
	return strconv.Itoa(has - 1), strconv.Itoa(gets + 1), errors.Join(fromErr, toErr)
}

// loop returns the latencies of the writes that finish between start and end.
func loop(newCaller func() (caller, error), start, end time.Time) (latencies []time.Duration, err error) {
	c, err := newCaller()
	if err != nil {
		return nil, err
	}
	defer c.close()
	var key [16]byte
	binary.LittleEndian.PutUint64(key[:], rand.Uint64())
	for n, before := uint64(0), time.Now(); ; n++ {
		binary.LittleEndian.PutUint64(key[8:], n)
		if err := c.write(string(key[:])); err != nil {
			return nil, err
		}
		now := time.Now()
		if now.After(end) {
			return latencies, nil
		}
		if now.After(start) {
			latencies = append(latencies, now.Sub(before))
		}
		before = now
	}
}
