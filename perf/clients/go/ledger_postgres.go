package main

import (
	"context"
	"errors"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"
)

func init() { ledgers["postgres"] = connectPostgresLedger }

// ledgerSchema leaves room for updates within a page. The function updates the higher account first, which rules out deadlocks,
// and holds the lock of the hot account for the shortest time.
const ledgerSchema = `
CREATE TABLE balances (account int PRIMARY KEY, balance bigint NOT NULL CHECK (balance >= 0)) WITH (fillfactor = 70);
CREATE TABLE transfers (id bigint PRIMARY KEY, payer int NOT NULL, payee int NOT NULL, amount bigint NOT NULL);
CREATE FUNCTION pay(id bigint, payer int, payee int, amount bigint) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
	to_higher bigint := CASE WHEN payee > payer THEN amount ELSE -amount END;
BEGIN
	INSERT INTO transfers VALUES (id, payer, payee, amount);
	UPDATE balances SET balance = balance + to_higher WHERE account = greatest(payer, payee);
	UPDATE balances SET balance = balance - to_higher WHERE account = least(payer, payee);
END $$`

// postgresLedger takes one round trip for a payment. More connections would only wait for the processors.
type postgresLedger struct{ pool *pgxpool.Pool }

func connectPostgresLedger(ctx context.Context, address string) (ledger, error) {
	pool, err := pgxpool.New(ctx, address+"&pool_max_conns=64")
	if err == nil {
		_, err = pool.Exec(ctx, ledgerSchema)
	}
	return postgresLedger{pool}, err
}

func (l postgresLedger) open(ctx context.Context, first, count uint32) error {
	const insert = "INSERT INTO balances SELECT generate_series($1::int, $2::int), $3::bigint"
	_, err := l.pool.Exec(ctx, insert, first, first+count-1, openingBalance)
	return err
}

func (l postgresLedger) pay(ctx context.Context, p payment) error {
	const checkViolation, uniqueViolation = "23514", "23505"
	_, err := l.pool.Exec(ctx, "SELECT pay($1, $2, $3, $4)", int64(p.id), int32(p.payer), int32(p.payee), p.amount)
	if refusal, ok := errors.AsType[*pgconn.PgError](err); ok && refusal.Code == checkViolation {
		return errOverdraft
	} else if ok && refusal.Code == uniqueViolation {
		return errUsedID
	}
	return err
}

func (l postgresLedger) balances(ctx context.Context, first, count uint32) ([]int64, error) {
	rows, err := l.pool.Query(ctx, "SELECT balance FROM balances WHERE account >= $1 ORDER BY account LIMIT $2", first, count)
	if err != nil {
		return nil, err
	}
	return pgx.CollectRows(rows, pgx.RowTo[int64])
}
