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

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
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
			synctest.Wait()

			if got := log.String(); !strings.Contains(got, c.want) || strings.Count(got, "\n") != min(len(c.want), 1) {
				t.Errorf("%s: logged %q, want %q", c.name, got, c.want)
			}
		})
	}
}

func TestWaitForAQuorumIsLoggedUntilTheLeaderAnswers(t *testing.T) {
	for want, answer := range map[string]func(context.Context) error{
		"reaches no quorum": func(ctx context.Context) error { <-ctx.Done(); return ctx.Err() },
		"no leader":         func(context.Context) error { return rpctypes.ErrGRPCNoLeader },
	} {
		synctest.Test(t, func(t *testing.T) {
			agent, end := new(fakeMember), time.Now().Add(4*time.Second)
			agent.get = func(ctx context.Context, r *pb.RangeRequest) (*pb.RangeResponse, error) {
				if !r.GetSerializable() && time.Now().Before(end) {
					return nil, answer(ctx)
				}
				return &pb.RangeResponse{Header: new(pb.ResponseHeader)}, nil
			}
			agent.start()
			defer agent.stop()
			var log strings.Builder
			client, err := Open(t.Context(), Config{
				Endpoints: []string{"127.0.0.1:2379"}, Timeout: 4 * time.Second,
				Dial:   func(ctx context.Context, _ string) (net.Conn, error) { return agent.dial(ctx) },
				Logger: slog.New(slog.NewTextHandler(&log, nil)),
			})
			if err != nil {
				t.Fatal(err)
			}
			defer client.Close()

			client.Get(t.Context(), "k")
			if _, err := client.Get(t.Context(), "k", WithSerializable()); err != nil {
				t.Fatal(err)
			}
			synctest.Wait() // a timer's goroutine writes the warning
			if got := log.String(); !strings.Contains(got, want) || strings.Contains(got, "cluster answers") {
				t.Errorf("logged %q, want only a warning with %q", got, want)
			}
			_, err = client.Get(t.Context(), "k")
			if err != nil || !strings.Contains(log.String(), "cluster answers") {
				t.Errorf("after the outage: got %v, and logged %q", err, log.String())
			}
		})
	}
}
