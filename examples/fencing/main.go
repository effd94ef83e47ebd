// Command fencing shows what makes a lock safe: the protected resource rejects a former holder,
// however late its request arrives. The resource is a web server that stores one text, and clients
// write to it under a lock.
//
//	go run ./examples/fencing --serve 127.0.0.1:8080
//	go run ./examples/fencing --write http://127.0.0.1:8080 --text hello
//
// Suspend a client with Ctrl-Z while it holds the lock, let another one write, and resume the first
// with fg: it gets 409.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"log"
	"net/http"
	"os"
	"os/signal"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/musterhq/muster/recipes/lock"
	"github.com/musterhq/muster/sdk"
)

func main() {
	cfg, err := sdk.ConfigFromEnv()
	if err != nil {
		log.Fatal(err)
	}
	endpoints := flag.String("endpoints", strings.Join(cfg.Endpoints, ","), "comma-separated client addresses of the members")
	serve := flag.String("serve", "", "serve the resource on this address")
	write := flag.String("write", "http://127.0.0.1:8080", "URL of the resource to write to")
	text := flag.String("text", "hello", "text to write")
	think := flag.Duration("think", 5*time.Second, "how long to hold the lock before writing")
	flag.Parse()
	cfg.Endpoints = strings.Split(*endpoints, ",")

	if *serve != "" {
		log.Fatal(http.ListenAndServe(*serve, resource()))
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	c, err := sdk.Open(ctx, cfg)
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()
	if err := client(ctx, c, *write, *text, *think); err != nil {
		log.Fatal(err)
	}
}

// resource stores a text that anyone may read and only the lock's holder may write.
func resource() http.Handler {
	var fence sdk.Fence
	var mu sync.Mutex
	text := ""
	mux := http.NewServeMux()
	mux.HandleFunc("GET /", func(w http.ResponseWriter, _ *http.Request) {
		mu.Lock()
		defer mu.Unlock()
		fmt.Fprintln(w, text)
	})
	mux.Handle("PUT /", fence.Handler(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, err := io.ReadAll(http.MaxBytesReader(w, r.Body, 1<<10))
		if err != nil {
			http.Error(w, err.Error(), http.StatusBadRequest)
			return
		}
		mu.Lock()
		defer mu.Unlock()
		text = string(body)
	})))
	return mux
}

// client writes the text under the lock and sends the lock's token with it.
func client(ctx context.Context, c *sdk.Client, url, text string, think time.Duration) error {
	var result error
	// A real client should use the context that Do passes, which ends when the lock is lost. This
	// client ignores it, to show that the resource is safe anyway.
	err := lock.Do(ctx, c, "examples/fencing", func(_ context.Context, l *lock.Lock) error {
		log.Printf("holding the lock with token %v", l.Token())
		select {
		case <-time.After(think):
			result = put(ctx, url, text, l.Token())
		case <-ctx.Done():
			result = ctx.Err()
		}
		return result
	})
	if errors.Is(err, lock.ErrNotHeld) {
		return result // the resource has accepted or rejected the write, so report that result
	}
	return err
}

func put(ctx context.Context, url, text string, t sdk.Token) error {
	r, err := http.NewRequestWithContext(ctx, http.MethodPut, url, strings.NewReader(text))
	if err != nil {
		return err
	}
	r.Header.Set(sdk.TokenHeader, t.String())
	resp, err := http.DefaultClient.Do(r)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	answer, err := io.ReadAll(resp.Body)
	if err == nil && resp.StatusCode != http.StatusOK {
		err = fmt.Errorf("%s: %s", resp.Status, strings.TrimSpace(string(answer)))
	}
	return err
}
