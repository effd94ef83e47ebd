package clients

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/musterhq/muster/discovery"
	"github.com/musterhq/muster/discovery/balance"
	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/recipes/config"
	"github.com/musterhq/muster/recipes/lock"
	"github.com/musterhq/muster/recipes/queue"
	"github.com/musterhq/muster/recipes/topic"
	"github.com/musterhq/muster/sdk"
	"github.com/musterhq/muster/sdk/cache"
)

// goClientEnv makes the test binary act as the Go client of TestClientsGiveTheSameGuarantees.
const goClientEnv = "MUSTERTEST_GO_CLIENT"

type goClient struct {
	*sdk.Client
	log *os.File
}

func runGoClient(role string) (err error) {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	var c goClient
	if c.log, err = os.OpenFile("go."+role, os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600); err != nil {
		return err
	}
	if c.Client, err = sdk.Open(ctx, sdk.Config{Endpoints: []string{"127.0.0.1:2379"}}); err != nil {
		return err
	}
	defer c.Close()

	roles := map[string]func(context.Context) error{
		"work": c.work, "lock": c.lock, "watch": c.watch, "serve": c.serve, "config": c.config,
		"subscribe": c.subscribe,
	}
	return roles[role](ctx)
}

func (c goClient) work(ctx context.Context) error {
	return queue.Work(ctx, queue.New(c.Client, "apps/mail-go"), 1, func(ctx context.Context, item *queue.Item) error {
		fmt.Fprintf(c.log, "start %s\n", item.Value)
		if _, err := os.Stat("down"); err == nil {
			return errors.New("down")
		}
		for range retry.Ticks(ctx, 100*time.Millisecond) {
			if _, err := os.Stat("busy"); err != nil {
				_, err = fmt.Fprintf(c.log, "done %s\n", item.Value)
				return err
			}
		}
		return ctx.Err()
	})
}

func (c goClient) subscribe(ctx context.Context) error {
	bulletins := topic.New(c.Client, "bulletins")
	for m, err := range bulletins.Subscribe(ctx, topic.FromCursor("go")) {
		if err != nil {
			return err
		}
		fmt.Fprintln(c.log, "got", m.Seq)
		for range retry.Ticks(ctx, 100*time.Millisecond) {
			if _, err := os.Stat(string(m.Value)); err != nil {
				break
			}
		}
		if err := bulletins.Save(ctx, "go", m); err != nil {
			return err
		}
	}
	return nil
}

func (c goClient) lock(ctx context.Context) error {
	for {
		err := lock.Do(ctx, c.Client, "apps/lock-go", func(ctx context.Context, l *lock.Lock) error {
			for i := 0; i < 5 && ctx.Err() == nil; i++ {
				fmt.Fprintln(c.log, l.Token().Revision)
				retry.Sleep(ctx, 200*time.Millisecond)
			}
			return nil
		})
		if err != nil && !errors.Is(err, lock.ErrNotHeld) {
			return err
		}
	}
}

func (c goClient) watch(ctx context.Context) error {
	limit, err := cache.OpenValue(ctx, cache.ValueConfig[int]{Client: c.Client, Key: "apps/limit"})
	if err != nil {
		return err
	}
	defer limit.Close()
	for value := range limit.Changes(ctx) {
		fmt.Fprintln(c.log, "value", value)
	}
	return nil
}

func (c goClient) config(ctx context.Context) error {
	setting, err := config.Open(ctx, config.Config[int]{Client: c.Client, Key: os.Args[2], Apply: func(rate int) error {
		fmt.Println("rate", rate)
		if rate == 13 {
			os.Exit(1)
		}
		return nil
	}})
	if err != nil {
		return err
	}
	defer setting.Close()
	<-ctx.Done()
	return nil
}

func (c goClient) serve(ctx context.Context) error {
	b, err := balance.Open(ctx, balance.Config{Client: c.Client})
	if err != nil {
		return err
	}
	defer b.Close()

	// The fixture's service web has no server, so the address that is dialed is the result.
	transport := b.Transport(&http.Transport{DialContext: func(_ context.Context, _, addr string) (net.Conn, error) {
		fmt.Fprintln(c.log, "found", addr)
		return nil, net.ErrClosed
	}})
	request, _ := http.NewRequestWithContext(ctx, http.MethodGet, "http://web.svc.muster.internal/", nil)
	if _, err := transport.RoundTrip(request); !errors.Is(err, net.ErrClosed) {
		return err
	}

	endpoints := []discovery.Endpoint{{Name: "http", Addr: "10.0.0.12", Port: 8001}}
	a, err := discovery.Announce(ctx, c.Client,
		discovery.Instance{Svc: "app", ID: "go", Node: "h2", Endpoints: endpoints})
	if err != nil {
		return err
	}
	<-ctx.Done()
	return a.Close(context.WithoutCancel(ctx))
}
