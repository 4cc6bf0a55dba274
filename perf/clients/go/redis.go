package main

import (
	"context"
	"os"

	"github.com/redis/go-redis/v9"
)

func init() { sides["redis"] = connectRedis }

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
