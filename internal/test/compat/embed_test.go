package compat_test

import (
	"context"
	"crypto/tls"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"

	"github.com/musterhq/muster/core/door"
	"github.com/musterhq/muster/core/gateway"
	"github.com/musterhq/muster/core/ops"
	"github.com/musterhq/muster/core/pki"
	"github.com/musterhq/muster/core/server"
	"github.com/musterhq/muster/recipes/rpc/v3lockpb"
	lockgw "github.com/musterhq/muster/recipes/rpc/v3lockpb/gw"
)

// This file is a program that embeds a member, written against release 0.3.0. It must keep
// compiling against that release, so do not update its imports or the names that it uses.

// lockService is the embedding program's own implementation of etcd's lock service. It imitates an
// existing service because a member accepts only gRPC services for which it has access rules.
type lockService struct {
	v3lockpb.UnimplementedLockServer
}

func (lockService) Lock(_ context.Context, r *v3lockpb.LockRequest) (*v3lockpb.LockResponse, error) {
	return &v3lockpb.LockResponse{Key: r.Name}, nil
}

func TestProgramThatEmbedsAMemberStillRuns(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()

	cfg := server.Default()
	cfg.Name, cfg.DataDir = "embedded", t.TempDir()
	cfg.ListenClientURLs = []string{"https://127.0.0.1:0"}
	cfg.ListenPeerURLs = []string{"http://127.0.0.1:0"}
	cfg.TLS = pki.Config{Auto: true, AutoValid: time.Hour, MinVersion: "TLS1.3"}
	// Tracing is configured but not enabled.
	cfg.Traces = ops.TracesConfig{Collector: "127.0.0.1:1", Service: "embedder", PerMillion: ops.MaxPerMillion}
	cfg.Services = []func(grpc.ServiceRegistrar){func(r grpc.ServiceRegistrar) { v3lockpb.RegisterLockServer(r, lockService{}) }}
	cfg.Gateway = []gateway.Service{lockgw.RegisterLockHandler}
	stopped := make(chan struct{})
	cfg.Background = []func(context.Context, server.InProcess) error{func(ctx context.Context, local server.InProcess) error {
		defer close(stopped)
		if err := local.WaitReady(ctx); err != nil {
			return err
		}
		conn, err := local.Conn(door.Part{Name: "writer"})
		if err != nil {
			return err
		}
		defer conn.Close()
		if _, err := pb.NewKVClient(conn).Put(ctx, &pb.PutRequest{Key: []byte("app/greeting"), Value: []byte("hello")}); err != nil {
			return err
		}
		local.Serving()
		<-ctx.Done()
		return nil
	}}

	member, err := server.Open(ctx, cfg)
	if err != nil {
		t.Fatal(err)
	}
	defer member.Close(ctx)
	select {
	case <-member.Ready():
	case <-member.Failed():
		t.Fatal(member.Err())
	case <-ctx.Done():
		t.Fatal("the member did not become ready")
	}

	conn, err := member.InProcess().Conn(door.Part{Name: "reader", Reads: "app/"})
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	got, err := pb.NewKVClient(conn).Range(ctx, &pb.RangeRequest{Key: []byte("app/greeting")})
	if err != nil || len(got.Kvs) != 1 || string(got.Kvs[0].Value) != "hello" {
		t.Errorf("reading the background task's key: got %v, %v", got, err)
	}
	if lock, err := v3lockpb.NewLockClient(conn).Lock(ctx, &v3lockpb.LockRequest{Name: []byte("job")}); err != nil || string(lock.Key) != "job" {
		t.Errorf("calling the program's gRPC service: got %v, %v", lock, err)
	}

	// The member's certificate is self-signed.
	client := &http.Client{Transport: &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}, DisableKeepAlives: true}}
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, member.ClientURLs()[0]+"/v3/lock/lock", strings.NewReader(`{"name":"am9i"}`))
	if err != nil {
		t.Fatal(err)
	}
	resp, err := client.Do(req)
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	if body, err := io.ReadAll(resp.Body); err != nil || !strings.Contains(string(body), `"am9i"`) {
		t.Errorf("calling the program's JSON route: got %s %q, %v", resp.Status, body, err)
	}

	if err := member.Close(ctx); err != nil {
		t.Errorf("Close: %v", err)
	}
	select {
	case <-stopped:
	default:
		t.Error("the background task still runs after Close")
	}
}
