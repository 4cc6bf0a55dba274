// Command bench measures the Go client, or the usual client of Redis or PostgreSQL on the same loop. See usage,
// perf/cells/clients.py and perf/cells/tables.py.
//
// Only the full run of CI checks the files for other systems, because their clients take long to compile. So those files register
// themselves in the maps sides, stores, jobQueues and ledgers.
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
	"time"

	"seriatim.example/seriatim"
)

const usage = `usage: bench run|chain|redis|transfer|watch ADDRESS CALLERS WARMUP_SECS SECS
       bench tables|redis|postgres ADDRESS CALLERS WARMUP_SECS SECS get|put|transfer|scan|reverse-scan TABLE ROWS VALUE_BYTES [RATE]
       bench pipelined|bare-redis ADDRESS CALLERS WARMUP_SECS SECS transfer TABLE ROWS VALUE_BYTES
       bench jobs enqueue|work|count|start tables|postgres|postgres-leases ADDRESS COUNT SECS
       bench ledger open KIND ADDRESS ACCOUNTS | check|finish ADDRESS | uniform|hot ADDRESS CALLERS BATCH SECS    (only after bench -)
       bench -    (takes the arguments of one load after another from the lines of standard input)
With RATE, the figures of each second are printed too. Unless RATE is 0, that many operations a second are due, and the latency of
each counts from when it was due.`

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
		t, err := parseTable(more[1:])
		if err != nil {
			return shared{}, err
		}
		return connectStores(ctx, side, more[0], address, callers, t)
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
	if len(arguments) > 0 && arguments[0] == "jobs" {
		return benchJobs(ctx, arguments[1:])
	} else if len(arguments) > 0 && arguments[0] == "ledger" {
		return benchLedger(ctx, arguments[1:])
	}
	rate, hasRate := 0, len(arguments) == 10
	if hasRate {
		var err error
		if rate, err = strconv.Atoi(arguments[9]); err != nil {
			return err
		}
		arguments = arguments[:9]
	}
	if len(arguments) != 5 && len(arguments) != 9 {
		return errors.New(usage)
	}
	count, countErr := strconv.Atoi(arguments[2])
	warmUp, warmUpErr := time.ParseDuration(arguments[3] + "s")
	length, lengthErr := time.ParseDuration(arguments[4] + "s")
	if err := errors.Join(countErr, warmUpErr, lengthErr); err != nil {
		return err
	}
	if count < 1 || length <= 0 {
		return errors.New("CALLERS and SECS must be above 0")
	}
	if arguments[0] == "pipelined" {
		return benchPipelined(arguments[1], count, warmUp, length, arguments[5:])
	}
	client, err := connect(ctx, arguments[0], arguments[1], count, arguments[5:])
	if err != nil {
		return err
	}
	defer client.close()

	measured := newWindow(warmUp, length)
	measured.isBySecond = hasRate
	return runCallers(client, count, measured, newSchedule(measured, rate))
}

// runCallers makes the load, and prints its figures.
func runCallers(client shared, count int, measured window, due *schedule) error {
	tallies, failures := make([]tally, count), make([]error, count)
	var callers sync.WaitGroup
	for i := range count {
		callers.Go(func() { tallies[i], failures[i] = loop(client, i, measured, due) })
	}
	callers.Wait()
	if err := errors.Join(failures...); err != nil {
		return err
	}
	return report(measured, tallies...)
}

// A window has the times of a load. The warm-up lasts from began to start, and no operation begins after end.
type window struct {
	began, start, end time.Time
	isBySecond        bool
}

func newWindow(warmUp, length time.Duration) window {
	now := time.Now()
	return window{began: now, start: now.Add(warmUp), end: now.Add(warmUp + length)}
}

// A tally counts finished operations.
type tally struct {
	operations, inWindow int
	// latencies includes the operations that finish after the end. Leaving them out would hide the slowest ones.
	latencies []time.Duration
	bySecond  timeline
}

func (t *tally) add(measured window, began, finished time.Time) {
	t.operations++
	if finished.After(measured.start) {
		t.latencies = append(t.latencies, finished.Sub(began))
		if !finished.After(measured.end) {
			t.inWindow++
			if measured.isBySecond {
				t.bySecond.add(int(finished.Sub(measured.start)/time.Second), finished.Sub(began))
			}
		}
	}
}

// report prints the results of a load that has just ended. Its per_second is the rate in the window, whereas operations and seconds
// are those of the whole load, from the warm-up to the last reply.
func report(measured window, tallies ...tally) error {
	seconds := time.Since(measured.began).Seconds()
	var all tally
	for _, each := range tallies {
		all.operations += each.operations
		all.inWindow += each.inWindow
		all.latencies = append(all.latencies, each.latencies...)
		for second, latencies := range each.bySecond {
			all.bySecond.add(second, latencies...)
		}
	}
	if len(all.latencies) == 0 {
		return errors.New("no operation finished after the warm-up")
	}
	slices.Sort(all.latencies)
	perSecond := float64(all.inWindow) / measured.end.Sub(measured.start).Seconds()
	format := `{"per_second":%.0f,"p50_us":%.1f,"p99_us":%.1f,"operations":%d,"seconds":%.6f`
	fmt.Printf(format, perSecond, micros(all.latencies, 500), micros(all.latencies, 990), all.operations, seconds)
	if measured.isBySecond {
		wholeSeconds := int(measured.end.Sub(measured.start) / time.Second)
		fmt.Printf(`,"p999_us":%.1f,"by_second":%s`, micros(all.latencies, 999), all.bySecond.json(wholeSeconds))
	}
	fmt.Println("}")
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

// loop is the load of one caller.
func loop(client shared, number int, measured window, due *schedule) (done tally, err error) {
	c, err := client.newCaller(number)
	if err != nil {
		return done, err
	}
	defer c.close()
	var key [16]byte
	binary.LittleEndian.PutUint64(key[:], rand.Uint64())
	for n, before := uint64(0), time.Now(); ; n++ {
		binary.LittleEndian.PutUint64(key[8:], n)
		if due != nil {
			if before = due.await(); before.After(measured.end) {
				return done, nil
			}
		}
		if err := c.operate(string(key[:])); err != nil {
			return done, err
		}
		now := time.Now()
		done.add(measured, before, now)
		// An operation that was due in the window is made however late, or a stall at the end would not count.
		if due == nil && now.After(measured.end) {
			return done, nil
		}
		before = now
	}
}
