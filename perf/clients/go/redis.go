package main

import (
	"context"
	"errors"
	"os"

	"github.com/redis/go-redis/v9"
)

func init() { sides["redis"], sides["watch"] = connectRedis, connectWatch }

// connectRedis follows the manual of go-redis: a plain client at low concurrency, and automatic pipelining under load.
// REDIS_POOL=1 uses a connection for each caller instead.
func connectRedis(ctx context.Context, address string, callers int) (shared, error) {
	client := redis.NewClient(&redis.Options{Addr: address, PoolSize: callers})
	set := client.Set
	if callers > 1 && os.Getenv("REDIS_POOL") != "1" {
		pipeline, err := client.AutoPipeline()
		if err != nil {
			return shared{}, err
		}
		set = pipeline.Set
	}
	write := func(key string) error { return set(ctx, key, "1", 0).Err() }
	return shared{func() (caller, error) { return caller{write, func() {}}, nil }, client.Close}, nil
}

func connectWatch(ctx context.Context, address string, callers int) (shared, error) {
	client := redis.NewClient(&redis.Options{Addr: address, PoolSize: callers})
	return shared{func() (caller, error) {
		conn := client.Conn()
		return caller{func(string) error { return watchedTransfer(ctx, conn) }, func() { conn.Close() }}, nil
	}, client.Close}, nil
}

// watchedTransfer takes two round trips. Client.Watch would send WATCH in one of its own.
func watchedTransfer(ctx context.Context, conn *redis.Conn) error {
	for payer, payee := twoAccounts(); ; {
		read := conn.Pipeline()
		read.Do(ctx, "watch", payer, payee)
		values := read.MGet(ctx, payer, payee)
		if _, err := read.Exec(ctx); err != nil {
			return err
		}
		from, _ := values.Val()[0].(string)
		to, _ := values.Val()[1].(string)
		has, gets, err := moveOne(from, to)
		if err != nil {
			return err
		}
		write := conn.TxPipeline()
		write.MSet(ctx, payer, has, payee, gets)
		if _, err := write.Exec(ctx); !errors.Is(err, redis.TxFailedErr) {
			return err
		}
	}
}
