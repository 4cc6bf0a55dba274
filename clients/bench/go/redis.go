package main

import (
	"context"

	"github.com/redis/go-redis/v9"
)

// connectRedis returns one shared client, whose pool has a connection for each caller.
func connectRedis(ctx context.Context, address string, callers int) (write func(key string) error, closeClient func() error) {
	client := redis.NewClient(&redis.Options{Addr: address, PoolSize: callers})
	return func(key string) error { return client.Set(ctx, key, "1", 0).Err() }, client.Close
}
