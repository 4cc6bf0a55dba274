package main

// The loads of perf/cells/jobs.py.

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"sync/atomic"
	"time"

	"seriatim.example/seriatim"
)

const (
	payloadBytes = 100
	jobsPerFill  = 1000
	// idlePause lets the worker finish its last job, and wait again.
	idlePause = 10 * time.Millisecond
)

// A jobQueue has jobs that do nothing but save a row under their ID, in the transaction that removes them.
type jobQueue interface {
	enqueue(ctx context.Context, jobs int) error
	// work runs jobs until the end, finishes those that it has started, and returns their number.
	work(ctx context.Context, workers int, end time.Time) (int64, error)
	// counts returns the numbers of the waiting jobs and of the saved rows.
	counts(ctx context.Context) (waiting, saved int, _ error)
}

var jobQueues = map[string]func(address string) jobQueue{"tables": func(address string) jobQueue { return tablesQueue{address} }}

func randomPayload() []byte { return []byte(randomText[rand.IntN(len(randomText)/2):][:payloadBytes]) }

// benchJobs takes the arguments ACTION KIND ADDRESS COUNT SECS.
func benchJobs(ctx context.Context, arguments []string) error {
	if len(arguments) != 5 || jobQueues[arguments[1]] == nil {
		return errors.New(usage)
	}
	action, address := arguments[0], arguments[2]
	queue := jobQueues[arguments[1]](address)
	count, countErr := strconv.Atoi(arguments[3])
	length, lengthErr := time.ParseDuration(arguments[4] + "s")
	if err := errors.Join(countErr, lengthErr); err != nil {
		return err
	}
	began := time.Now()
	switch action {
	case "enqueue":
		for left := count; left > 0; left -= jobsPerFill {
			if err := queue.enqueue(ctx, min(left, jobsPerFill)); err != nil {
				return err
			}
		}
		fmt.Println("{}")
	case "work":
		jobs, err := queue.work(ctx, count, began.Add(length))
		if err != nil {
			return err
		}
		fmt.Printf(`{"operations":%d,"seconds":%.6f}`+"\n", jobs, time.Since(began).Seconds())
	case "count":
		waiting, saved, err := queue.counts(ctx)
		if err != nil {
			return err
		}
		fmt.Printf(`{"waiting":%d,"saved":%d}`+"\n", waiting, saved)
	case "start":
		return tablesQueue{address}.withDB(ctx, func(db *seriatim.DB) error { return timeStarts(ctx, db, count, length) })
	default:
		return errors.New(usage)
	}
	return nil
}

// tablesQueue opens a client for each call, because a client whose workers were stopped starts no others.
type tablesQueue struct{ address string }

func (q tablesQueue) withDB(ctx context.Context, use func(db *seriatim.DB) error) error {
	db, err := seriatim.OpenTables(ctx, q.address)
	if err != nil {
		return err
	}
	return errors.Join(use(db), db.Close())
}

func (q tablesQueue) enqueue(ctx context.Context, jobs int) error {
	return q.withDB(ctx, func(db *seriatim.DB) error {
		return db.Run(ctx, func(tx *seriatim.TableTx) error {
			for range jobs {
				if err := tx.Enqueue("jobs", randomPayload()); err != nil {
					return err
				}
			}
			return nil
		})
	})
}

func (q tablesQueue) work(ctx context.Context, workers int, end time.Time) (int64, error) {
	var performed atomic.Int64
	perform := func(_ context.Context, job seriatim.Job) (func(*seriatim.TableTx) error, error) {
		performed.Add(1)
		return func(tx *seriatim.TableTx) error { return tx.PutString("results", job.ID, "done") }, nil
	}
	err := q.withDB(ctx, func(db *seriatim.DB) error {
		defer time.AfterFunc(time.Until(end), db.StopWorkers).Stop()
		return db.Work(ctx, "jobs", perform, seriatim.Concurrency(workers))
	})
	return performed.Load(), err
}

func (q tablesQueue) counts(ctx context.Context) (waiting, saved int, _ error) {
	err := q.withDB(ctx, func(db *seriatim.DB) (err error) {
		if waiting, err = db.Count(ctx, "jobs"); err == nil {
			saved, err = db.Count(ctx, "results")
		}
		return err
	})
	return waiting, saved, err
}

// timeStarts alternates between a put and a job for idle workers. A job's time counts from the call that enqueues it.
func timeStarts(ctx context.Context, db *seriatim.DB, workers int, length time.Duration) error {
	started, ended := make(chan time.Time, 1), make(chan error, 1)
	perform := func(context.Context, seriatim.Job) (func(*seriatim.TableTx) error, error) {
		started <- time.Now()
		return nil, nil
	}
	go func() { ended <- db.Work(ctx, "single jobs", perform, seriatim.Concurrency(workers)) }()
	var commits, starts []time.Duration
	began := time.Now()
	for time.Since(began) < length {
		time.Sleep(idlePause)
		called := time.Now()
		if err := db.Put(ctx, "single puts", "key", randomPayload()); err != nil {
			return err
		}
		commits = append(commits, time.Since(called))
		time.Sleep(idlePause)
		called = time.Now()
		if err := db.Enqueue(ctx, "single jobs", randomPayload()); err != nil {
			return err
		}
		select {
		case at := <-started:
			starts = append(starts, at.Sub(called))
		case err := <-ended:
			return fmt.Errorf("the worker has ended: %w", err)
		}
	}
	db.StopWorkers()
	if err := <-ended; err != nil {
		return err
	}
	slices.Sort(commits)
	slices.Sort(starts)
	format := `{"operations":%d,"seconds":%.6f,"commit_us":%.1f,"start_us":%.1f,"start_p99_us":%.1f}` + "\n"
	fmt.Printf(format, len(starts), time.Since(began).Seconds(), micros(commits, 500), micros(starts, 500), micros(starts, 990))
	return nil
}
