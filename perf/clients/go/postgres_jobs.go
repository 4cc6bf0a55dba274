package main

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"
)

const (
	createQueue = `CREATE TABLE IF NOT EXISTS jobs (
			id bigserial PRIMARY KEY, due timestamptz NOT NULL DEFAULT now(), attempts int NOT NULL DEFAULT 0, payload bytea NOT NULL);
		CREATE INDEX IF NOT EXISTS jobs_by_due ON jobs (due, id);
		CREATE TABLE IF NOT EXISTS results (id bigint PRIMARY KEY, value text NOT NULL)`
	firstDueJob = "(SELECT id FROM jobs WHERE due <= now() ORDER BY due, id LIMIT 1 FOR UPDATE SKIP LOCKED)"
	saveResult  = "INSERT INTO results VALUES ($1, 'done')"
)

func init() {
	jobQueues["postgres"] = func(address string) jobQueue { return postgresQueue{address, runLockedJob} }
	jobQueues["postgres-leases"] = func(address string) jobQueue { return postgresQueue{address, runLeasedJob} }
}

// postgresQueue has a connection for each worker. Both ways to run a job take two round trips.
type postgresQueue struct {
	address string
	runJob  func(ctx context.Context, conn *pgx.Conn) error
}

// runLockedJob commits once, and keeps its transaction open while the job runs. A job that kills its worker is never given up.
func runLockedJob(ctx context.Context, conn *pgx.Conn) error {
	var take, save pgx.Batch
	var id int64
	var payload []byte
	take.Queue("BEGIN")
	take.Queue("DELETE FROM jobs WHERE id = " + firstDueJob + " RETURNING id, payload").
		QueryRow(func(row pgx.Row) error { return row.Scan(&id, &payload) })
	if err := conn.SendBatch(ctx, &take).Close(); err != nil {
		return err
	}
	save.Queue(saveResult, id)
	save.Queue("COMMIT")
	return conn.SendBatch(ctx, &save).Close()
}

// runLeasedJob commits the attempt before the job runs, as a table server does.
func runLeasedJob(ctx context.Context, conn *pgx.Conn) error {
	var id int64
	var payload []byte
	const lease = "UPDATE jobs SET due = now() + '60 s', attempts = attempts + 1 WHERE id = " + firstDueJob + " RETURNING id, payload"
	if err := conn.QueryRow(ctx, lease).Scan(&id, &payload); err != nil {
		return err
	}
	var save pgx.Batch // A batch is one transaction.
	save.Queue("DELETE FROM jobs WHERE id = $1", id)
	save.Queue(saveResult, id)
	return conn.SendBatch(ctx, &save).Close()
}

func (q postgresQueue) connections(ctx context.Context, count int) (all []*pgx.Conn, _ error) {
	stores, err := keptStores(ctx, "postgres", q.address, count)
	for _, each := range stores {
		all = append(all, each.(postgresStore).conn)
	}
	return all, err
}

func (q postgresQueue) enqueue(ctx context.Context, jobs int) error {
	all, err := q.connections(ctx, 1)
	if err != nil {
		return err
	}
	if _, err := all[0].Exec(ctx, createQueue); err != nil {
		return err
	}
	rows := pgx.CopyFromSlice(jobs, func(int) ([]any, error) { return []any{randomPayload()}, nil })
	_, err = all[0].CopyFrom(ctx, pgx.Identifier{"jobs"}, []string{"payload"}, rows)
	return err
}

func (q postgresQueue) work(ctx context.Context, workers int, end time.Time) (int64, error) {
	all, err := q.connections(ctx, workers)
	if err != nil {
		return 0, err
	}
	var finished atomic.Int64
	var running sync.WaitGroup
	failures := make([]error, workers)
	for i, conn := range all {
		running.Go(func() {
			for time.Now().Before(end) {
				if failures[i] = q.runJob(ctx, conn); failures[i] != nil {
					return
				}
				finished.Add(1)
			}
		})
	}
	running.Wait()
	if err := errors.Join(failures...); !errors.Is(err, pgx.ErrNoRows) {
		return finished.Load(), err
	}
	return 0, errors.New("the queue has run empty: raise --jobs")
}

func (q postgresQueue) counts(ctx context.Context) (waiting, saved int, _ error) {
	all, err := q.connections(ctx, 1)
	if err == nil {
		err = all[0].QueryRow(ctx, "SELECT (SELECT count(*) FROM jobs), (SELECT count(*) FROM results)").Scan(&waiting, &saved)
	}
	return waiting, saved, err
}
