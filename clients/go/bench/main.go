//go:build unix

// Command bench measures what a transaction costs the client. All goroutines share one connection, and each transaction writes
// one key. It prints one line of JSON.
package main

import (
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"log"
	"math"
	"math/rand/v2"
	"os"
	"runtime/pprof"
	"sync/atomic"
	"syscall"
	"time"

	"seriatim.example/seriatim"
)

const (
	warmUp    = 300 * time.Millisecond
	table     = "bench"
	tableRows = 1 << 20
)

var (
	address    = flag.String("addr", "", "the `address` of a sequencer, or of a table server for put and get")
	goroutines = flag.Int("goroutines", 1024, "the `number` of callers")
	seconds    = flag.Float64("secs", 2, "the `seconds` to measure for, after a short warm-up")
	load       = flag.String("load", "run", "run, chain, or put or get in the table "+table)
	timeout    = flag.Duration("timeout", 0, "give each transaction a context with this timeout")
	profile    = flag.String("cpuprofile", "", "write a CPU profile to this `file`")
)

// A transaction runs one transaction on the key with this number.
type transaction func(ctx context.Context, key uint64) error

type report struct {
	TxPerSecond  float64 `json:"tx_per_s"`
	CPUMicros    float64 `json:"cpu_us_per_tx"` // user and system time of this process
	Transactions int64   `json:"transactions"`
	Goroutines   int     `json:"goroutines"`
}

func main() {
	log.SetFlags(0)
	if flag.Parse(); *address == "" || *goroutines < 1 || !(*seconds > 0) || flag.NArg() > 0 {
		flag.Usage()
		os.Exit(2)
	}
	if err := bench(context.Background()); err != nil {
		log.Fatal(err)
	}
}

func bench(ctx context.Context) error {
	callers, closeClient, err := connect(ctx)
	if err != nil {
		return err
	}
	defer closeClient()
	if *profile != "" {
		file, err := os.Create(*profile)
		if err != nil {
			return err
		}
		defer file.Close()
		if err := pprof.StartCPUProfile(file); err != nil {
			return err
		}
		defer pprof.StopCPUProfile()
	}
	result, err := measure(ctx, callers)
	if err != nil {
		return err
	}
	return json.NewEncoder(os.Stdout).Encode(result)
}

// connect returns the transaction of each goroutine.
func connect(ctx context.Context) (callers []transaction, closeClient func(), err error) {
	switch *load {
	case "run", "chain":
		return connectSequencer(ctx)
	case "put", "get":
		return connectTables(ctx)
	}
	return nil, nil, fmt.Errorf("unknown load %q: use run, chain, put or get", *load)
}

func connectSequencer(ctx context.Context) (callers []transaction, closeClient func(), err error) {
	client, err := seriatim.Connect(ctx, *address)
	if err != nil {
		return nil, nil, err
	}
	var chains []*seriatim.Chain
	for len(callers) < *goroutines {
		chain, err := client.NewChain()
		if err != nil {
			return nil, nil, err
		}
		chains = append(chains, chain)
		callers = append(callers, func(ctx context.Context, key uint64) error {
			write := func(tx *seriatim.Tx) error { return tx.Write(keyOf(key)) }
			if *load == "chain" {
				return chain.Run(ctx, write)
			}
			return client.Run(ctx, write)
		})
	}
	return callers, func() {
		ended, end := context.WithCancel(ctx) // The aborts then travel together, in the background.
		end()
		for _, chain := range chains {
			chain.Close(ended)
		}
		client.Close()
	}, nil
}

func connectTables(ctx context.Context) (callers []transaction, closeClient func(), err error) {
	db, err := seriatim.OpenTables(ctx, *address)
	if err != nil {
		return nil, nil, err
	}
	for len(callers) < *goroutines {
		callers = append(callers, func(ctx context.Context, key uint64) error {
			if *load == "put" {
				return db.PutString(ctx, table, keyOf(key%tableRows), "value")
			}
			_, err := db.Get(ctx, table, keyOf(key%tableRows))
			return err
		})
	}
	return callers, func() { db.Close() }, nil
}

func keyOf(number uint64) string {
	return string(binary.BigEndian.AppendUint64(make([]byte, 0, 8), number))
}

func measure(ctx context.Context, callers []transaction) (report, error) {
	var finished atomic.Int64
	var stop atomic.Bool
	results := make(chan error, len(callers))
	for _, caller := range callers {
		go func() {
			var err error
			for ; err == nil && !stop.Load(); finished.Add(1) {
				err = runOne(ctx, caller)
			}
			results <- err
		}()
	}
	time.Sleep(warmUp)
	start, cpuBefore, countBefore := time.Now(), cpuTime(), finished.Load()
	time.Sleep(time.Duration(*seconds * float64(time.Second)))
	elapsed, cpu, count := time.Since(start), cpuTime()-cpuBefore, finished.Load()-countBefore
	stop.Store(true)
	for range callers {
		if err := <-results; err != nil {
			return report{}, err
		}
	}
	if count == 0 {
		return report{}, errors.New("no transaction finished after the warm-up: raise -secs")
	}
	return report{
		TxPerSecond:  math.Round(float64(count) / elapsed.Seconds()),
		CPUMicros:    math.Round(float64(cpu)/float64(count)/10) / 100,
		Transactions: count,
		Goroutines:   len(callers),
	}, nil
}

func runOne(ctx context.Context, caller transaction) error {
	if *timeout > 0 {
		limited, cancel := context.WithTimeout(ctx, *timeout)
		defer cancel()
		ctx = limited
	}
	return caller(ctx, rand.Uint64())
}

func cpuTime() time.Duration {
	var usage syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &usage); err != nil {
		log.Fatal("cannot read the CPU time: ", err)
	}
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
}
