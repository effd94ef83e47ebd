// Package registrytest has a registry for tests that play histories of it: a store that
// is core/spec, a real catalog that follows it, and a client that uses it over gRPC. A
// write returns once the catalog shows it, so a test goes on in one goroutine. Tests alone
// import it.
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
	"github.com/musterhq/muster/discovery"
	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/sdk"
)

// Store is one member's view of a registry. It is for one goroutine.
type Store struct {
	pb.UnimplementedKVServer
	pb.UnimplementedLeaseServer
	Client *sdk.Client // Settle after what it writes

	mu     sync.Mutex // guards state, which the catalog and the server read
	state  *spec.State
	leases int64 // the last that was granted without a name
	cat    *catalog.Catalog
	wrote  chan struct{}
}

// Open starts a store. It lasts as long as the test; Begin makes it new.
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
		s.end()
		_ = s.Client.Close()
		server.Stop()
	})
	return s
}

func (s *Store) end() {
	if s.cat != nil {
		_ = s.cat.Close()
	}
}

// Begin empties the store and has a new catalog follow it, which tells onChange of each snapshot.
func (s *Store) Begin(t *testing.T, onChange func(catalog.Change)) *catalog.Catalog {
	t.Helper()
	s.end()
	s.state, s.wrote = spec.New(), make(chan struct{}, 1)
	var err error
	if s.cat, err = catalog.Open(t.Context(), catalog.Config{Source: source{s}, OnChange: onChange}); err != nil {
		t.Fatal(err)
	}
	s.wait()
	return s.cat
}

// wait returns once the catalog shows the newest revision, and whoever is told of changes has been.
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

// Settle returns once the catalog shows all that was written.
func (s *Store) Settle() {
	if s.cat.Snapshot().Rev() < s.Rev() {
		s.wait()
	}
}

// Rev is the newest revision.
func (s *Store) Rev() int64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.state.Rev()
}

// Write puts keys, deletes those whose value is nil, and returns once the catalog shows it.
func (s *Store) Write(kvs map[string][]byte) { s.WriteLeased(0, kvs) }

// WriteLeased does so with a lease, which need not have been granted.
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
		panic(err) // the test wrote what no store takes
	}
	if changed {
		s.wait()
	}
}

// DropHistory drops all history before the newest revision.
func (s *Store) DropHistory() {
	s.mu.Lock()
	defer s.mu.Unlock()
	_, _ = s.state.Compact(&pb.CompactionRequest{Revision: s.state.Rev()}) // it may be compacted already
}

// Range implements pb.KVServer.
func (s *Store) Range(_ context.Context, r *pb.RangeRequest) (*pb.RangeResponse, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	out, err := s.state.Range(r)
	return out, onWire(err)
}

// Txn implements pb.KVServer.
func (s *Store) Txn(_ context.Context, r *pb.TxnRequest) (*pb.TxnResponse, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	out, err := s.state.Txn(r)
	return out, onWire(err)
}

func onWire(err error) error {
	var e rpctypes.EtcdError
	if errors.As(err, &e) {
		return status.Error(e.Code(), e.Error())
	}
	return err
}

// source is how the catalog reads the store.
type source struct{ s *Store }

func (f source) List(_ context.Context, fn func(sdk.KV)) (int64, error) {
	f.s.mu.Lock()
	defer f.s.mu.Unlock()
	for _, kv := range f.s.state.Keys() {
		fn(pair(kv))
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
			b := sdk.WatchBatch{Header: sdk.Header{Revision: now}, Progress: true} // revisions may be spent on other keys
			for _, ev := range events {
				e := sdk.Event{KV: pair(ev.GetKv())}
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

func pair(kv *mvccpb.KeyValue) sdk.KV {
	return sdk.KV{
		Key: string(kv.GetKey()), Value: kv.GetValue(), CreateRevision: kv.GetCreateRevision(),
		ModRevision: kv.GetModRevision(), Version: kv.GetVersion(), Lease: kv.GetLease(),
	}
}

// Registered is the record of an instance.
func Registered(in discovery.Instance) (key string, value []byte) {
	return in.Ref().InstanceKey(), in.Encode()
}
