// Command rolling restarts a service on at most two hosts at a time. Run it on all hosts at once. A
// host releases its permit only when the service is healthy again, so a bad restart affects at most
// two hosts.
//
//	go run ./examples/rolling --healthy http://127.0.0.1:8080/health -- systemctl restart web
package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"log"
	"net/http"
	"os"
	"os/exec"
	"os/signal"
	"strings"
	"syscall"
	"time"

	"github.com/musterhq/muster/recipes/semaphore"
	"github.com/musterhq/muster/sdk"
)

func main() {
	cfg, err := sdk.ConfigFromEnv()
	if err != nil {
		log.Fatal(err)
	}
	endpoints := flag.String("endpoints", strings.Join(cfg.Endpoints, ","), "comma-separated client addresses of the members")
	name := flag.String("name", "examples/rolling", "name of the semaphore, the same on all hosts")
	most := flag.Int("at-most", 2, "maximum number of hosts that restart at once")
	healthy := flag.String("healthy", "", "URL that returns 200 once the service is up; if empty, only wait for the command")
	flag.Parse()
	cfg.Endpoints = strings.Split(*endpoints, ",")
	if flag.NArg() == 0 {
		log.Fatal("missing argument: specify the command that restarts the service")
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	c, err := sdk.Open(ctx, cfg)
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()
	if err := inTurn(ctx, c, *name, *most, func(ctx context.Context) error {
		restart := exec.CommandContext(ctx, flag.Arg(0), flag.Args()[1:]...)
		restart.Stdout, restart.Stderr = os.Stdout, os.Stderr
		if err := restart.Run(); err != nil {
			return err
		}
		return awaitHealthy(ctx, *healthy)
	}); err != nil {
		log.Fatal(err)
	}
}

// inTurn calls restart while holding one of the semaphore's permits. If restart fails, inTurn keeps
// the permit until ctx ends. The permit is lost after a long outage or a restore of the cluster.
// inTurn then waits for another permit, and repeats the restart if it was interrupted.
func inTurn(ctx context.Context, c *sdk.Client, name string, most int, restart func(context.Context) error) error {
	var failure error
	for {
		err := withPermit(ctx, c, name, most, func(held context.Context) error {
			if failure == nil {
				err := restart(held)
				if err == nil {
					return nil
				}
				if held.Err() == nil || ctx.Err() != nil {
					failure = err
					log.Printf("restart failed; holding the permit until this process is stopped: %v", err)
				}
			}
			<-held.Done()
			return context.Cause(held)
		})
		if !sdk.IsTransient(err) && !errors.Is(err, sdk.ErrSessionLost) && !errors.Is(err, semaphore.ErrNotHeld) {
			return cmp.Or(failure, err)
		}
		select {
		case <-time.After(time.Second):
		case <-ctx.Done():
			return cmp.Or(failure, err)
		}
	}
}

// withPermit calls fn with a context that ends when ctx does or the permit is lost.
func withPermit(ctx context.Context, c *sdk.Client, name string, most int, fn func(context.Context) error) error {
	s, err := sdk.NewSession(ctx, c)
	if err != nil {
		return err
	}
	defer s.Close(ctx) //nolint:errcheck // releases the permit; a lease that cannot be revoked expires
	permit, err := semaphore.New(s, name, most).Acquire(ctx, 1)
	if err != nil {
		return err
	}
	held, cancel := context.WithCancel(permit.Context())
	defer cancel()
	defer context.AfterFunc(ctx, cancel)()
	return fn(held)
}

// awaitHealthy waits until the URL returns 200.
func awaitHealthy(ctx context.Context, url string) error {
	for url != "" {
		r, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
		if err != nil {
			return err
		}
		if resp, err := http.DefaultClient.Do(r); err == nil {
			resp.Body.Close()
			if resp.StatusCode == http.StatusOK {
				return nil
			}
		}
		select {
		case <-time.After(time.Second):
		case <-ctx.Done():
			return fmt.Errorf("%s: %w", url, context.Cause(ctx))
		}
	}
	return nil
}
