// Command config reloads its settings from the keys under a prefix. It reads them from memory, and
// keeps the last valid settings while the cluster is unreachable or a value is invalid.
//
//	go run ./examples/config
//	muster ctl put examples/config/limit 20
//	muster ctl put examples/config/greeting "good evening"
package main

import (
	"context"
	"flag"
	"fmt"
	"log"
	"os"
	"os/signal"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"

	"github.com/musterhq/muster/sdk"
	"github.com/musterhq/muster/sdk/cache"
)

// settings is the configuration. If all settings are in a single key, use cache.OpenValue instead.
type settings struct {
	Greeting string
	Limit    int
}

// parse reads the settings from one consistent view. Missing keys have default values.
func parse(v *cache.View, prefix string) (settings, error) {
	s := settings{Greeting: "hello", Limit: 10}
	if kv, ok := v.Get(prefix + "greeting"); ok {
		s.Greeting = string(kv.Value)
	}
	if kv, ok := v.Get(prefix + "limit"); ok {
		n, err := strconv.Atoi(string(kv.Value))
		if err != nil || n < 1 {
			return s, fmt.Errorf("%slimit is %q; want a positive number", prefix, kv.Value)
		}
		s.Limit = n
	}
	return s, nil
}

func main() {
	cfg, err := sdk.ConfigFromEnv()
	if err != nil {
		log.Fatal(err)
	}
	endpoints := flag.String("endpoints", strings.Join(cfg.Endpoints, ","), "comma-separated client addresses of the members")
	prefix := flag.String("prefix", "examples/config/", "key prefix of the settings")
	flag.Parse()
	cfg.Endpoints = strings.Split(*endpoints, ",")
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	c, err := sdk.Open(ctx, cfg)
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()
	var current atomic.Pointer[settings] // read by request handlers
	if err := follow(ctx, c, *prefix, func(s settings) {
		current.Store(&s)
		log.Printf("settings: %+v", s)
	}); err != nil && ctx.Err() == nil {
		log.Fatal(err)
	}
}

// follow calls apply with the current settings and after each valid change, until ctx ends.
func follow(ctx context.Context, c *sdk.Client, prefix string, apply func(settings)) error {
	keys, err := cache.Open(ctx, cache.Config{Client: c, Prefix: prefix})
	if err != nil {
		return err
	}
	defer keys.Close()
	// Wait for the first load of the keys. This fails on a permanent error, such as a wrong
	// password.
	if _, err := keys.Wait(ctx, 0); err != nil {
		return err
	}
	for v := range keys.Views(ctx) {
		s, err := parse(v, prefix)
		if err != nil {
			log.Printf("keeping the previous settings: %v", err)
			continue
		}
		apply(s)
	}
	return nil
}
