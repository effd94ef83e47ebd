// Command election keeps one of many workers active. Start it several times, then stop or kill
// the leader.
//
//	go run ./examples/election --endpoints 127.0.0.1:2379 --id a
//	go run ./examples/election --endpoints 127.0.0.1:2379 --id b
package main

import (
	"context"
	"flag"
	"fmt"
	"log"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"time"

	"github.com/musterhq/muster/recipes/election"
	"github.com/musterhq/muster/sdk"
)

func main() {
	cfg, err := sdk.ConfigFromEnv()
	if err != nil {
		log.Fatal(err)
	}
	endpoints := flag.String("endpoints", strings.Join(cfg.Endpoints, ","), "comma-separated client addresses of the members")
	name := flag.String("name", "examples/election", "name of the election")
	host, _ := os.Hostname()
	id := flag.String("id", fmt.Sprintf("%s-%d", host, os.Getpid()), "value to publish while this process is the leader")
	ttl := flag.Duration("ttl", 10*time.Second, "time until a dead leader is replaced")
	flag.Parse()
	cfg.Endpoints = strings.Split(*endpoints, ",")

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	c, err := sdk.Open(ctx, cfg)
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()

	if leader, ok, err := election.NewObserver(c, *name).Leader(ctx); err == nil && ok {
		log.Printf("%s leads, %s waits", leader.Value, *id)
	}
	err = election.Run(ctx, c, *name, []byte(*id), func(leading context.Context, l *election.Leadership) error {
		log.Printf("%s leads, with token %v", *id, l.Token())
		err := work(leading)
		if ctx.Err() == nil {
			log.Printf("campaigning again after an error: %v", err)
		}
		return err
	}, election.WithTTL(*ttl))
	if ctx.Err() == nil {
		log.Fatal(err)
	}
	log.Print("stopped")
}

// work does the leader's job until ctx ends. ctx ends when the leadership is lost.
func work(ctx context.Context) error {
	for tick := time.Tick(time.Second); ; {
		select {
		case <-tick:
		case <-ctx.Done():
		}
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		log.Print("working")
	}
}
