// Command bench measures the Go client, or the usual client of Redis or PostgreSQL on the same loop. See usage, and ../run.py.
//
// CI checks only main.go and tables.go, because the other clients take long to compile. So redis.go and postgres.go register
// themselves in the maps sides and stores.
package main

import (
	"bufio"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"log"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"seriatim.example/seriatim"
)

const usage = `usage: bench run|chain|redis|transfer|watch ADDRESS CALLERS WARMUP_SECS SECS
       bench tables|redis|postgres ADDRESS CALLERS WARMUP_SECS SECS get|put|transfer|scan TABLE ROWS VALUE_BYTES
       bench -    (takes the arguments of one load after another from the lines of standard input)`

// A caller does one operation at a time. An operation on a table chooses its own keys.
type caller struct {
	operate func(key string) error
	close   func()
}

// shared is the client of all callers.
type shared struct {
	newCaller func(number int) (caller, error)
	close     func() error
}

// sides are the loads that use no table.
var sides = map[string]func(ctx context.Context, address string, callers int) (shared, error){
	"run": connectRun, "chain": connectChain,
}

func main() {
	log.SetFlags(0)
	if err := benchAll(context.Background(), os.Args[1:]); err != nil {
		log.Fatal(err)
	}
}

func benchAll(ctx context.Context, arguments []string) error {
	if !slices.Equal(arguments, []string{"-"}) {
		return bench(ctx, arguments)
	}
	lines := bufio.NewScanner(os.Stdin)
	for lines.Scan() {
		if err := bench(ctx, strings.Fields(lines.Text())); err != nil {
			return err
		}
	}
	return lines.Err()
}

// connect gets the arguments after SECS as more.
func connect(ctx context.Context, side, address string, callers int, more []string) (shared, error) {
	switch {
	case len(more) == 4:
		rows, rowsErr := strconv.Atoi(more[2])
		valueBytes, bytesErr := strconv.Atoi(more[3])
		if err := errors.Join(rowsErr, bytesErr); err != nil {
			return shared{}, err
		}
		return connectStores(ctx, side, more[0], address, callers, table{more[1], more[1] + ":", rows, valueBytes})
	case side == "transfer":
		return connectStores(ctx, "tables", "transfer", address, callers, accounts)
	case side == "watch":
		return connectStores(ctx, "redis", "transfer", address, callers, accounts)
	case sides[side] != nil:
		return sides[side](ctx, address, callers)
	}
	return shared{}, errors.New(usage)
}

func bench(ctx context.Context, arguments []string) error {
	if len(arguments) != 5 && len(arguments) != 9 {
		return errors.New(usage)
	}
	count, countErr := strconv.Atoi(arguments[2])
	warmUp, warmUpErr := time.ParseDuration(arguments[3] + "s")
	length, lengthErr := time.ParseDuration(arguments[4] + "s")
	if err := errors.Join(countErr, warmUpErr, lengthErr); err != nil {
		return err
	}
	if count < 1 {
		return errors.New("CALLERS must be at least 1")
	}
	client, err := connect(ctx, arguments[0], arguments[1], count, arguments[5:])
	if err != nil {
		return err
	}
	defer client.close()

	start := time.Now().Add(warmUp)
	latencies, failures := make([][]time.Duration, count), make([]error, count)
	var done atomic.Uint64
	var callers sync.WaitGroup
	for i := range count {
		callers.Go(func() { latencies[i], failures[i] = loop(client, i, start, start.Add(length), &done) })
	}
	callers.Wait()
	if err := errors.Join(failures...); err != nil {
		return err
	}
	all := slices.Concat(latencies...)
	if len(all) == 0 {
		return errors.New("no operation finished in time")
	}
	slices.Sort(all)
	micros := func(percent int) float64 { return float64(all[len(all)*percent/100]) / float64(time.Microsecond) }
	report := `{"per_second":%.0f,"p50_us":%.1f,"p99_us":%.1f,"operations":%d}` + "\n"
	fmt.Printf(report, float64(len(all))/length.Seconds(), micros(50), micros(99), done.Load())
	return nil
}

func connectSeriatim(ctx context.Context, address string, newCaller func(*seriatim.Client) (caller, error)) (shared, error) {
	client, err := seriatim.Connect(ctx, address)
	if err != nil {
		return shared{}, err
	}
	return shared{func(int) (caller, error) { return newCaller(client) }, client.Close}, nil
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

// loop returns the latencies of the operations that finish between start and end. It adds the number of all its operations to done.
func loop(client shared, number int, start, end time.Time, done *atomic.Uint64) (latencies []time.Duration, err error) {
	c, err := client.newCaller(number)
	if err != nil {
		return nil, err
	}
	defer c.close()
	var key [16]byte
	binary.LittleEndian.PutUint64(key[:], rand.Uint64())
	for n, before := uint64(0), time.Now(); ; n++ {
		binary.LittleEndian.PutUint64(key[8:], n)
		if err := c.operate(string(key[:])); err != nil {
			return nil, err
		}
		now := time.Now()
		if now.After(end) {
			done.Add(n + 1)
			return latencies, nil
		}
		if now.After(start) {
			latencies = append(latencies, now.Sub(before))
		}
		before = now
	}
}
