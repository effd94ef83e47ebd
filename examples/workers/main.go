// Command workers is a worker pool for one queue. Start it on any number of hosts and kill any of
// them: the others take over its items.
//
//	go run ./examples/workers --put "resize cat.jpg"
//	go run ./examples/workers --workers 8
package main

import (
	"context"
	"flag"
	"log"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"time"

	"github.com/musterhq/muster/recipes/queue"
	"github.com/musterhq/muster/sdk"
)

func main() {
	cfg, err := sdk.ConfigFromEnv()
	if err != nil {
		log.Fatal(err)
	}
	endpoints := flag.String("endpoints", strings.Join(cfg.Endpoints, ","), "comma-separated client addresses of the members")
	name := flag.String("name", "examples/workers", "name of the queue")
	workers := flag.Int("workers", 4, "number of items to process concurrently")
	put := flag.String("put", "", "add this item to the queue and exit")
	flag.Parse()
	cfg.Endpoints = strings.Split(*endpoints, ",")
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	c, err := sdk.Open(ctx, cfg)
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()
	q := queue.New(c, *name)
	if *put != "" {
		if _, err := q.Put(ctx, queue.Message{Value: []byte(*put)}); err != nil {
			log.Fatal(err)
		}
		return
	}
	if err := pool(ctx, q, *workers, work); err != nil {
		log.Fatal(err)
	}
}

// work handles one item. It must be idempotent: if this process dies before the item is
// acknowledged, another process handles the item again.
func work(_ context.Context, item *queue.Item) error {
	log.Printf("%s (attempt %d)", item.Value, item.Attempt)
	return nil
}

// pool handles items until ctx ends, and retries a failed item after ten seconds.
func pool(ctx context.Context, q *queue.Queue, workers int, work func(context.Context, *queue.Item) error) error {
	return queue.Work(ctx, q, workers, work, queue.WithRetryDelay(func(int) time.Duration { return 10 * time.Second }))
}
