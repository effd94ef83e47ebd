package sdk

import (
	"context"
	"log/slog"
	"net"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"
)

func TestWaitForAnEndpointIsLoggedOnce(t *testing.T) {
	refuse := func(context.Context, string) (net.Conn, error) { return nil, syscall.ECONNREFUSED }
	drop := func(ctx context.Context, _ string) (net.Conn, error) {
		<-ctx.Done()
		return nil, ctx.Err()
	}
	for _, c := range []struct {
		name       string
		dial       func(context.Context, string) (net.Conn, error)
		wait, idle time.Duration // of each of three calls, and after it
		want       string
	}{
		{"refused", refuse, time.Minute, 0, "'etcd-listen: 127.0.0.1:2379'"},
		{"dropped", drop, 4 * time.Second, 0, "endpoints=127.0.0.1:2379"},
		{"short calls in a row", refuse, 2 * time.Second, 0, "connection refused"},
		{"rare short calls", refuse, time.Second, time.Minute, ""},
	} {
		synctest.Test(t, func(t *testing.T) {
			var log strings.Builder
			client, err := Open(t.Context(), Config{
				Endpoints: []string{"127.0.0.1:2379"}, Dial: c.dial, Timeout: c.wait,
				Logger: slog.New(slog.NewTextHandler(&log, nil)),
			})
			if err != nil {
				t.Fatal(err)
			}
			for range 3 {
				if _, err := client.Get(t.Context(), "k"); err == nil {
					t.Error("the call succeeded")
				}
				time.Sleep(c.idle)
			}
			client.Close()

			if got := log.String(); !strings.Contains(got, c.want) || strings.Count(got, "\n") != min(len(c.want), 1) {
				t.Errorf("%s: logged %q, want %q", c.name, got, c.want)
			}
		})
	}
}
