// Command monitor reports the members that join and leave a group. With --join it is also a member:
// start it several times, then stop or kill some.
//
//	go run ./examples/monitor
//	go run ./examples/monitor --join "$(hostname)"
package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"log"
	"os"
	"os/signal"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/musterhq/muster/recipes/group"
	"github.com/musterhq/muster/sdk"
)

func main() {
	cfg, err := sdk.ConfigFromEnv()
	if err != nil {
		log.Fatal(err)
	}
	endpoints := flag.String("endpoints", strings.Join(cfg.Endpoints, ","), "comma-separated client addresses of the members")
	name := flag.String("name", "examples/monitor", "name of the group")
	join := flag.String("join", "", "join the group under this name")
	flag.Parse()
	cfg.Endpoints = strings.Split(*endpoints, ",")
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	c, err := sdk.Open(ctx, cfg)
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()
	if err := run(ctx, c, *name, *join, log.Printf); err != nil && ctx.Err() == nil {
		log.Fatal(err)
	}
}

// run reports changes to the group until ctx ends. If join is not empty, it also joins the group
// under that name.
func run(ctx context.Context, c *sdk.Client, name, join string, logf func(format string, args ...any)) error {
	g := group.New(c, name)
	ctx, stop := context.WithCancelCause(ctx)
	var member sync.WaitGroup
	defer member.Wait()
	defer stop(nil)
	if join != "" {
		member.Go(func() { stop(stay(ctx, c, g, join)) })
	}
	var last group.View
	for view, err := range g.Watch(ctx) {
		if err != nil {
			return cmp.Or(context.Cause(ctx), err)
		}
		joined, left := view.Since(last)
		for _, m := range left {
			logf("%s has left", m.Value)
		}
		for _, m := range joined {
			logf("%s has joined", m.Value)
		}
		last = view
	}
	return nil
}

// stay keeps this process in the group until ctx ends. If a long outage or a restore of the cluster
// ends the membership, stay joins again.
func stay(ctx context.Context, c *sdk.Client, g *group.Group, value string) error {
	for {
		err := joinOnce(ctx, c, g, value)
		if !sdk.IsTransient(err) && !errors.Is(err, sdk.ErrSessionLost) && !errors.Is(err, group.ErrNotMember) {
			return err
		}
		select {
		case <-time.After(time.Second):
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// joinOnce joins the group on a new session, and returns the reason why the membership ended.
func joinOnce(ctx context.Context, c *sdk.Client, g *group.Group, value string) error {
	s, err := sdk.NewSession(ctx, c)
	if err != nil {
		return err
	}
	defer s.Close(ctx) //nolint:errcheck // a lease that cannot be revoked expires
	m, err := g.Join(ctx, s, []byte(value))
	if err != nil {
		return err
	}
	select {
	case <-m.Context().Done():
		return context.Cause(m.Context())
	case <-ctx.Done():
		return ctx.Err()
	}
}
