package inspect

import (
	"context"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/musterhq/muster/core/node"
	"github.com/musterhq/muster/core/server"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/testutil/must"
)

// BenchmarkMillion times the HTTP routes on a store with a million keys and 10,000 services. The
// keys are written in random order, which is the worst case for reading them in key order.
func BenchmarkMillion(b *testing.B) {
	m := startMember(b)
	for batch := range slices.Chunk(rand.Perm(1_000_000), 100) {
		ref := registry.Ref{NS: "default", Svc: fmt.Sprint("s", slices.Min(batch)), ID: "a"}
		ops := []clientv3.Op{
			clientv3.OpPut(ref.InstanceKey(), record, clientv3.WithLease(must.Get(m.Grant(b.Context(), 3600)).ID)),
		}
		for _, i := range batch {
			ops = append(ops, clientv3.OpPut(fmt.Sprintf("/app/%03d/%07d", i%100, i), record))
		}
		must.Get(m.Txn(b.Context()).Then(ops...).Commit())
	}
	for _, route := range []string{
		"keys?prefix=/", "keys?prefix=/app/", "keys?prefix=/app/&rev=2", "keys?prefix=/app/&rev=5000", "keys?prefix=/app/050/&rev=5000",
		"keys?search=none", "keys?search=none&rev=5000", "deleted", "deleted?rev=2", "locks", "queues", "leases", "overview", "explain/service?name=s0",
		"deletion?prefix=/app/",
	} {
		b.Run(route, func(b *testing.B) {
			for b.Loop() {
				get[json.RawMessage](m, route)
			}
		})
	}
}

// BenchmarkPut measures gRPC puts by 64 writers per processor on a member that does not sync to
// disk. It runs three cases: without the event journal, with the default configuration, and while
// the "top" route is collecting statistics.
func BenchmarkPut(b *testing.B) {
	for _, mode := range []string{"bare", "journal", "top"} {
		b.Run(mode, func(b *testing.B) {
			m := startMember(b, func(cfg *server.Config) {
				cfg.OpenNode = func(ctx context.Context, nc node.Config) (server.Node, error) {
					if mode == "bare" {
						nc.Journal = nil
					}
					return node.Open(ctx, nc)
				}
			})
			if mode == "top" {
				get[Top](m, "top")
			}
			value := strings.Repeat("v", 256)
			b.SetParallelism(64)
			b.ReportAllocs()
			b.ResetTimer()
			b.RunParallel(func(pb *testing.PB) {
				for pb.Next() {
					m.put("/app/key", value)
				}
			})
		})
	}
}
