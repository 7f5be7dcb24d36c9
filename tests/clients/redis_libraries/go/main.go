// Checks go-redis and redsync against the server whose URL is the argument.
package main

import (
	"context"
	"log"
	"os"
	"time"

	"github.com/go-redsync/redsync/v4"
	"github.com/go-redsync/redsync/v4/redis/goredis/v9"
	"github.com/redis/go-redis/v9"
)

func must[T any](value T, err error) T {
	if err != nil {
		log.Panic(err)
	}
	return value
}

func check(holds bool) {
	if !holds {
		log.Panic("check failed")
	}
}

func main() {
	ctx := context.Background()
	client := redis.NewClient(must(redis.ParseURL(os.Args[1])))
	ttl := func(key string) time.Duration { return must(client.TTL(ctx, key).Result()) }

	must(client.Set(ctx, "user", "ada", time.Hour).Result())
	check(must(client.Get(ctx, "user").Result()) == "ada" && ttl("user") > 0 && ttl("user") <= time.Hour)
	must(client.HSet(ctx, "cart", "apples", 3).Result())
	check(must(client.HGetAll(ctx, "cart").Result())["apples"] == "3")
	check(must(client.Del(ctx, "user", "cart", "missing").Result()) == 2)
	check(client.Get(ctx, "user").Err() == redis.Nil)

	locks := redsync.New(goredis.NewPool(client))
	lock, rival := locks.NewMutex("lock", redsync.WithExpiry(time.Hour)), locks.NewMutex("lock")
	check(lock.Lock() == nil && rival.TryLock() != nil)
	released, _ := rival.Unlock()
	check(!released)
	check(must(client.Expire(ctx, "lock", time.Minute).Result()))
	check(must(lock.Extend()) && ttl("lock") > time.Minute)
	check(must(lock.Unlock()))

	must(client.Set(ctx, "lock", "abandoned", 200*time.Millisecond).Result())
	check(lock.Lock() == nil && must(lock.Unlock()))
}
