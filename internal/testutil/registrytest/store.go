// Package registrytest provides a registry for model tests: a store backed by core/spec, a real
// catalog that watches it, and a gRPC client. Writes block until the catalog reflects them, so a
// test can run in a single goroutine. Only tests import this package.
package registrytest

import (
	"context"
	"errors"
	"iter"
	"net"
	"sync"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/status"
	"google.golang.org/grpc/test/bufconn"

	"github.com/musterhq/muster/core/spec"
	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/sdk"
)

// A Store is one member's view of a registry. A test must use it from a single goroutine.
type Store struct {
	pb.UnimplementedKVServer
	pb.UnimplementedLeaseServer
	Client *sdk.Client // call Settle after writing through this client

	mu     sync.Mutex // guards state, which the catalog and the server read
	state  *spec.State
	leases int64 // the last automatically assigned lease ID
	cat    *catalog.Catalog
	wrote  chan struct{}
}

// Open starts a store that stops when the test ends. Call Begin before each sequence of test steps.
func Open(t *testing.T) *Store {
	t.Helper()
	s := &Store{}
	l := bufconn.Listen(1 << 20)
	server := grpc.NewServer()
	pb.RegisterKVServer(server, s)
	pb.RegisterLeaseServer(server, s)
	go func() { _ = server.Serve(l) }()
	var err error
	s.Client, err = sdk.Open(t.Context(), sdk.Config{
		Endpoints: []string{"store:1"},
		Dial:      func(ctx context.Context, _ string) (net.Conn, error) { return l.DialContext(ctx) },
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		s.closeCatalog()
		_ = s.Client.Close()
		server.Stop()
	})
	return s
}

func (s *Store) closeCatalog() {
	if s.cat != nil {
		_ = s.cat.Close()
	}
}

// Begin empties the store and opens a new catalog on it. The catalog calls onChange for each new
// snapshot of the registry.
func (s *Store) Begin(t *testing.T, onChange func(catalog.Change)) *catalog.Catalog {
	t.Helper()
	s.closeCatalog()
	s.state, s.wrote = spec.New(), make(chan struct{}, 1)
	var err error
	if s.cat, err = catalog.Open(t.Context(), catalog.Config{Source: source{s}, OnChange: onChange}); err != nil {
		t.Fatal(err)
	}
	s.wait()
	return s.cat
}

// wait blocks until the catalog has reached the latest revision and has called onChange.
func (s *Store) wait() {
	select {
	case s.wrote <- struct{}{}:
	default:
	}
	for range s.cat.Updates() {
		if s.cat.Snapshot().Rev() >= s.Rev() {
			return
		}
	}
}

// Settle blocks until the catalog reflects all writes.
func (s *Store) Settle() {
	if s.cat.Snapshot().Rev() < s.Rev() {
		s.wait()
	}
}

// Rev returns the latest revision.
func (s *Store) Rev() int64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.state.Rev()
}

// Write puts the keys, deleting those whose value is nil, and waits until the catalog reflects the
// change.
func (s *Store) Write(kvs map[string][]byte) { s.WriteLeased(0, kvs) }

// WriteLeased is like Write but attaches the keys to a lease, which it grants if necessary.
func (s *Store) WriteLeased(lease int64, kvs map[string][]byte) {
	txn := &pb.TxnRequest{}
	for k, v := range kvs {
		op := &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: []byte(k), Value: v, Lease: lease}}}
		if v == nil {
			op = &pb.RequestOp{Request: &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: &pb.DeleteRangeRequest{Key: []byte(k)}}}
		}
		txn.Success = append(txn.Success, op)
	}
	s.mu.Lock()
	if _, granted := s.state.Lease(lease); lease != 0 && !granted {
		_, _ = s.state.LeaseGrant(&pb.LeaseGrantRequest{ID: lease, TTL: 3600})
	}
	before := s.state.Rev()
	_, err := s.state.Txn(txn)
	changed := s.state.Rev() > before
	s.mu.Unlock()
	if err != nil {
		panic(err) // the test built an invalid transaction
	}
	if changed {
		s.wait()
	}
}

// DropHistory drops all history before the newest revision.
func (s *Store) DropHistory() {
	s.mu.Lock()
	defer s.mu.Unlock()
	// Ignore the error, which means that the store is already compacted at this revision.
	_, _ = s.state.Compact(&pb.CompactionRequest{Revision: s.state.Rev()})
}

// Range implements pb.KVServer.
func (s *Store) Range(_ context.Context, r *pb.RangeRequest) (*pb.RangeResponse, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	out, err := s.state.Range(r)
	return out, toStatusError(err)
}

// Txn implements pb.KVServer.
func (s *Store) Txn(_ context.Context, r *pb.TxnRequest) (*pb.TxnResponse, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	out, err := s.state.Txn(r)
	return out, toStatusError(err)
}

func toStatusError(err error) error {
	if e, ok := errors.AsType[rpctypes.EtcdError](err); ok {
		return status.Error(e.Code(), e.Error())
	}
	return err
}

// source adapts a Store for use as the catalog's source.
type source struct{ s *Store }

func (f source) List(_ context.Context, fn func(sdk.KV)) (int64, error) {
	f.s.mu.Lock()
	defer f.s.mu.Unlock()
	for _, kv := range f.s.state.Keys() {
		fn(toKV(kv))
	}
	return f.s.state.Rev(), nil
}

func (f source) Revision(context.Context) (int64, error) { return f.s.Rev(), nil }

func (f source) Watch(ctx context.Context, rev int64, _ <-chan struct{}) iter.Seq2[sdk.WatchBatch, error] {
	return func(yield func(sdk.WatchBatch, error) bool) {
		for {
			f.s.mu.Lock()
			events, err := f.s.state.Events(rev)
			now := f.s.state.Rev()
			f.s.mu.Unlock()
			// Always report progress, because a revision may produce no events for the catalog.
			b := sdk.WatchBatch{Header: sdk.Header{Revision: now}, Progress: true}
			for _, ev := range events {
				e := sdk.Event{KV: toKV(ev.GetKv())}
				if ev.GetType() == mvccpb.Event_DELETE {
					e.Type = sdk.Delete
				}
				b.Events = append(b.Events, e)
			}
			if now >= rev && !yield(b, err) || err != nil {
				return
			}
			rev = now + 1
			select {
			case <-f.s.wrote:
			case <-ctx.Done():
				return
			}
		}
	}
}

func toKV(kv *mvccpb.KeyValue) sdk.KV {
	return sdk.KV{
		Key: string(kv.GetKey()), Value: kv.GetValue(), CreateRevision: kv.GetCreateRevision(),
		ModRevision: kv.GetModRevision(), Version: kv.GetVersion(), Lease: kv.GetLease(),
	}
}

// Registered returns the key and value of an instance's registry record.
func Registered(in registry.Instance) (key string, value []byte) {
	return in.Ref().InstanceKey(), in.Encode()
}
