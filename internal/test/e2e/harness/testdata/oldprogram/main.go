// Command oldprogram is a user's program. The upgrade tests build it with the last release's packages.
//
// It holds a lock, and under it writes one turn after another, each once a watch has shown the one before. It ends with the reason
// when the lock is lost, a turn is missing or the service web has no instance.
package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/recipes/lock"
	"github.com/musterhq/muster/sdk"
)

const turns = "program/turn"

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	if err := run(ctx, strings.Split(os.Args[1], ",")); err != nil {
		fmt.Println(err)
		os.Exit(1)
	}
}

func run(ctx context.Context, endpoints []string) (err error) {
	client, err := sdk.Open(ctx, sdk.Config{Endpoints: endpoints})
	if err != nil {
		return err
	}
	defer client.Close()
	session, err := sdk.NewSession(ctx, client)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, session.Close(context.Background())) }()
	held, err := lock.NewMutex(session, "program/lock").Lock(ctx)
	if err != nil {
		return err
	}
	services, err := catalog.Open(ctx, catalog.Config{Client: client})
	if err != nil {
		return err
	}
	defer services.Close()
	if _, err := services.WaitSynced(ctx); err != nil {
		return err
	}
	rev, err := write(client, held, 0)
	if err != nil {
		return err
	}
	turn := 0
	for batch, err := range client.Watch(held.Context(), turns, sdk.WithRev(rev)) {
		if err != nil {
			return fmt.Errorf("watch: %w", err)
		}
		for _, e := range batch.Events {
			seen, err := strconv.Atoi(string(e.KV.Value))
			if err != nil || seen < turn-1 || seen > turn {
				return fmt.Errorf("turn %q came instead of %d", e.KV.Value, turn)
			}
			if seen < turn {
				continue // written twice: the first answer was lost
			}
			if web := services.Snapshot().Service("default", "web"); web == nil || web.Serving != 1 {
				return fmt.Errorf("the service web is gone: %+v", web)
			}
			if ctx.Err() != nil {
				return held.Unlock(context.Background())
			}
			time.Sleep(10 * time.Millisecond)
			turn++
			if _, err := write(client, held, turn); err != nil {
				return err
			}
		}
	}
	return errors.New("the watch ended without a reason")
}

// write repeats until it is done or the lock is lost.
func write(client *sdk.Client, held *lock.Lock, turn int) (int64, error) {
	for {
		r, err := client.Txn(held.Context(), sdk.Txn{If: held.Guard(), Then: []sdk.Op{sdk.OpPut(turns, []byte(strconv.Itoa(turn)))}})
		switch {
		case err == nil && r.Succeeded:
			return r.Header.Revision, nil
		case err == nil:
			return 0, errors.New("another has the lock")
		case held.Context().Err() != nil:
			return 0, fmt.Errorf("the lock is lost: %w", context.Cause(held.Context()))
		}
		time.Sleep(10 * time.Millisecond)
	}
}
