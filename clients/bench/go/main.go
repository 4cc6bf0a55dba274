// Command bench measures the Go client, or Redis' official client on the same loop.
//
//	bench run|chain|redis ADDRESS CALLERS WARMUP_SECS SECS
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

// A caller does one durable write at a time.
type caller struct {
	write func(key string) error
	close func()
}

func main() {
	log.SetFlags(0)
	if len(os.Args) != 6 {
		log.Fatal("usage: bench run|chain|redis ADDRESS CALLERS WARMUP_SECS SECS")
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
	if count < 1 {
		return errors.New("CALLERS must be at least 1")
	}
	newCaller, closeClient, err := connect(ctx, side, address, count)
	if err != nil {
		return err
	}
	defer closeClient()

	start := time.Now().Add(warmUp)
	latencies, failures := make([][]time.Duration, count), make([]error, count)
	var callers sync.WaitGroup
	for i := range count {
		callers.Go(func() { latencies[i], failures[i] = loop(newCaller, start, start.Add(length)) })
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

func connect(ctx context.Context, side, address string, count int) (func() (caller, error), func() error, error) {
	if side == "redis" {
		write, closeClient := connectRedis(ctx, address, count)
		return func() (caller, error) { return caller{write, func() {}}, nil }, closeClient, nil
	}
	if side != "run" && side != "chain" {
		return nil, nil, fmt.Errorf("unknown side %q", side)
	}
	client, err := seriatim.Connect(ctx, address)
	if err != nil {
		return nil, nil, err
	}
	return func() (caller, error) {
		if side == "run" {
			write := func(key string) error { return client.Run(ctx, func(tx *seriatim.Tx) error { return tx.Write(key) }) }
			return caller{write, func() {}}, nil
		}
		chain, err := client.NewChain()
		write := func(key string) error { return chain.Run(ctx, func(tx *seriatim.Tx) error { return tx.Write(key) }) }
		return caller{write, func() { chain.Close(ctx) }}, err
	}, client.Close, nil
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
