package sdk

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/musterhq/muster/internal/client/localnode"
)

func TestOnlyAConfigWithoutSettingsFindsTheAgent(t *testing.T) {
	for name, c := range map[string]struct {
		change func(*Config)
		want   bool
	}{
		"a timeout":        {func(cfg *Config) { cfg.Timeout = time.Second }, true},
		"the same address": {func(cfg *Config) { cfg.Endpoints = []string{localnode.Port} }, false},
		"another address":  {func(cfg *Config) { cfg.Endpoints[0] = "m1:2379" }, false},
		"a user":           {func(cfg *Config) { cfg.Username = "ann" }, false},
		"a token":          {func(cfg *Config) { cfg.Tokens = fixedToken("t") }, false},
	} {
		cfg := Config{Endpoints: []string{localnode.Port}}
		cfg.guessed = &cfg.Endpoints[0]
		c.change(&cfg)
		if got := cfg.findsAgent(); got != c.want {
			t.Errorf("%s: got %v, want %v", name, got, c.want)
		}
	}
}

func TestAClientStaysWithTheServerThatServedItFirst(t *testing.T) {
	const agent = "unix:///absent/agent.sock"
	for name, c := range map[string]struct {
		answer error // of the port
		want   string
	}{
		"a trial server":         {nil, localnode.Port},
		"a port that is secured": {rpctypes.ErrGRPCUserEmpty, agent},
	} {
		synctest.Test(t, func(t *testing.T) {
			port := &fakeMember{get: func(context.Context, *pb.RangeRequest) (*pb.RangeResponse, error) {
				return &pb.RangeResponse{Header: new(pb.ResponseHeader)}, c.answer
			}}
			port.start()
			defer port.stop()
			cfg := Config{Endpoints: []string{localnode.Port}, Dial: port.dialAny}
			cfg.Internal.FindsAgent = true
			client, err := Open(t.Context(), cfg)
			if err != nil {
				t.Fatal(err)
			}
			defer client.Close()

			route := localnode.Route{Endpoint: localnode.Port, Refusal: &localnode.Refusal{User: "ann", Group: "fleet"}}
			client.conn.finder.find = func(context.Context) localnode.Route { return route }
			_, err = client.Get(t.Context(), "k")
			refused := errors.Is(err, ErrPermissionDenied) && strings.Contains(err.Error(), "--unix-user ann")
			if refused != (c.answer != nil) {
				t.Errorf("%s: got %v", name, err)
			}

			route = localnode.Route{Endpoint: agent, Granted: true}
			time.Sleep(routeAge)
			if err := client.conn.finder.update(t.Context()); err != nil || client.Endpoints()[0] != c.want {
				t.Errorf("%s: after the grant, got %q and %v, want %s", name, client.Endpoints(), err, c.want)
			}
		})
	}
}

func TestADenialAtTheAgentsPortLeadsToItsSocket(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		port := &fakeMember{get: func(_ context.Context, r *pb.RangeRequest) (*pb.RangeResponse, error) {
			if string(r.GetKey()) == "secret" {
				return nil, rpctypes.ErrGRPCPermissionDenied
			}
			return &pb.RangeResponse{Header: new(pb.ResponseHeader)}, nil
		}}
		port.start()
		defer port.stop()
		cfg := Config{Endpoints: []string{localnode.Port}, Dial: port.dialAny}
		cfg.Internal.FindsAgent = true
		client, err := Open(t.Context(), cfg)
		if err != nil {
			t.Fatal(err)
		}
		defer client.Close()

		route := localnode.Route{Endpoint: localnode.Port, Refusal: &localnode.Refusal{User: "ann", Group: "fleet"}}
		searches := 0
		find := func(context.Context) localnode.Route { searches++; return route }
		client.conn.finder.find, client.conn.finder.findAgain = find, find
		for range 3 {
			if _, err := client.Get(t.Context(), "shared"); err != nil || searches != 1 {
				t.Fatalf("an allowed call: got %v after %d searches", err, searches)
			}
			time.Sleep(routeAge)
		}

		// A refusal would tell a registrar that all of its instances have failed.
		_, err = client.Get(t.Context(), "secret")
		if !errors.Is(err, rpctypes.ErrGRPCPermissionDenied) || localnode.RefusalOf(err) != nil ||
			!strings.Contains(localnode.NameServices(err, "web").Error(), "--services web --unix-user ann") {
			t.Errorf("a denied call: got %v", err)
		}

		route = localnode.Route{Endpoint: "unix:///absent/agent.sock", Granted: true}
		time.Sleep(routeAge)
		_, err = client.Get(t.Context(), "secret")
		if !errors.Is(err, ErrUnavailable) || client.Endpoints()[0] != route.Endpoint {
			t.Errorf("after the grant: got %v at %q, want an attempt at the socket", err, client.Endpoints())
		}
	})
}
