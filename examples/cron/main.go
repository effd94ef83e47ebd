// Command cron runs a scheduled job once per cluster. Start it on every host.
//
//	go run ./examples/cron --every 1m -- echo "the nightly report"
//
// Each host takes a lock and reads the time of the last completed run. If a host dies during the
// job, the next host repeats it. If a job must never start twice, record the time before running
// it.
package main

import (
	"context"
	"flag"
	"log"
	"os"
	"os/exec"
	"os/signal"
	"strings"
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
	name := flag.String("name", "examples/cron", "the job's name, the same on all hosts")
	every := flag.Duration("every", time.Minute, "interval between runs")
	flag.Parse()
	cfg.Endpoints = strings.Split(*endpoints, ",")
	if flag.NArg() == 0 {
		log.Fatal("missing the job's command")
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	c, err := sdk.Open(ctx, cfg)
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()
	for {
		due := time.Now().Truncate(*every).Add(*every)
		select {
		case <-time.After(time.Until(due)):
		case <-ctx.Done():
			return
		}
		if err := once(ctx, c, *name, due, func(ctx context.Context) error {
			job := exec.CommandContext(ctx, flag.Arg(0), flag.Args()[1:]...)
			job.Stdout, job.Stderr = os.Stdout, os.Stderr
			return job.Run()
		}); err != nil {
			log.Printf("job scheduled for %v failed: %v", due, err)
		}
	}
}

// once runs the job that is due, unless another host has completed it. The job's context ends when
// the lock is lost.
func once(ctx context.Context, c *sdk.Client, name string, due time.Time, job func(context.Context) error) error {
	return lock.Do(ctx, c, name, func(ctx context.Context, l *lock.Lock) error {
		r, err := c.Get(ctx, name)
		if err != nil {
			return err
		}
		now := due.UTC().Format(time.RFC3339) // sorts chronologically
		if last, ok := r.First(); ok && string(last.Value) >= now {
			return nil
		}
		if err := job(ctx); err != nil {
			return err
		}
		done, err := c.Txn(ctx, sdk.Txn{If: l.Guard(), Then: []sdk.Op{sdk.OpPut(name, []byte(now))}})
		if err == nil && !done.Succeeded {
			return lock.ErrNotHeld
		}
		return err
	})
}
