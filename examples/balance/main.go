// Command balance is a replicated service and its client. Start some servers, start the client, and
// kill a server. No request fails.
//
//	go run ./examples/balance --serve 127.0.0.1:8001
//	go run ./examples/balance --serve 127.0.0.1:8002
//	go run ./examples/balance
package main

import (
	"context"
	"flag"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"os/signal"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/musterhq/muster/discovery"
	"github.com/musterhq/muster/discovery/balance"
	"github.com/musterhq/muster/sdk"
)

func main() {
	cfg, err := sdk.ConfigFromEnv()
	if err != nil {
		log.Fatal(err)
	}
	endpoints := flag.String("endpoints", strings.Join(cfg.Endpoints, ","), "comma-separated client addresses of the members")
	addr := flag.String("serve", "", "run as a server on this address, which clients must be able to reach")
	flag.Parse()
	cfg.Endpoints = strings.Split(*endpoints, ",")
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGINT, syscall.SIGTERM)
	defer stop()
	c, err := sdk.Open(ctx, cfg)
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()
	if *addr != "" {
		err = serve(ctx, c, *addr)
	} else {
		err = load(ctx, c, time.Second, func(answers map[string]int, failed int) { log.Printf("%v, %d failed", answers, failed) })
	}
	if err != nil {
		log.Fatal(err)
	}
}

// serve registers addr and answers requests there until ctx ends.
func serve(ctx context.Context, c *sdk.Client, addr string) error {
	l, err := net.Listen("tcp", addr)
	if err != nil {
		return err
	}
	hello := http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, l.Addr()) })
	srv := &http.Server{Handler: hello, ReadHeaderTimeout: time.Minute}
	return discovery.Serve(ctx, c, discovery.Instance{Svc: "hello"}, l, srv)
}

// load sends requests until ctx ends, and periodically reports how many each server has answered.
func load(ctx context.Context, c *sdk.Client, every time.Duration, report func(answers map[string]int, failed int)) error {
	b, err := balance.Open(ctx, balance.Config{Client: c})
	if err != nil {
		return err
	}
	defer b.Close()
	client := &http.Client{Transport: b.Transport(nil)}
	var mu sync.Mutex
	answers, failed := map[string]int{}, 0
	for range 8 {
		go func() {
			for ctx.Err() == nil {
				server, err := get(ctx, client, "http://hello.svc.muster.internal/")
				mu.Lock()
				if err == nil {
					answers[server]++
				} else if ctx.Err() == nil {
					log.Print(err)
					failed++
				}
				mu.Unlock()
				time.Sleep(time.Millisecond)
			}
		}()
	}
	for tick := time.Tick(every); ; {
		select {
		case <-tick:
			mu.Lock()
			report(answers, failed)
			answers, failed = map[string]int{}, 0
			mu.Unlock()
		case <-ctx.Done():
			return nil
		}
	}
}

func get(ctx context.Context, client *http.Client, url string) (string, error) {
	r, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return "", err
	}
	answer, err := client.Do(r)
	if err != nil {
		return "", err
	}
	defer answer.Body.Close()
	body, err := io.ReadAll(answer.Body)
	return string(body), err
}
