package registrar

import (
	"bytes"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/sdk"
)

func TestARewriteTakesOneLogEntryAndKeepsUnknownFields(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		member := membertest.Open(t)
		client := member.Client(t)
		r, err := Open(t.Context(), Config{Node: NodeConfig{Name: "h1", Addr: "10.0.0.1"}}, Options{Store: NewStore(client)})
		if err != nil {
			t.Fatal(err)
		}
		defer r.Abandon()
		key := registry.Ref{NS: "default", Svc: "web", ID: "h1-web"}.InstanceKey()
		setPort := func(port uint32) (stored sdk.KV, entries uint64) {
			t.Helper()
			before := member.Node.View().Index
			if err := r.Set("test", []ServiceConfig{{Name: "web", Ports: map[string]Port{"http": {Number: port}}}}); err != nil {
				t.Fatal(err)
			}
			<-time.After(time.Second)
			got, err := client.Get(t.Context(), key)
			if err != nil || len(got.KVs) != 1 || !bytes.Contains(got.KVs[0].Value, fmt.Appendf(nil, `"port":%d`, port)) {
				t.Fatalf("port %d: got %+v, %v", port, got.KVs, err)
			}
			return got.KVs[0], member.Node.View().Index - before
		}
		stored, _ := setPort(80)
		for port := uint32(81); port < 84; port++ {
			if _, entries := setPort(port); entries != 1 {
				t.Errorf("port %d took %d log entries", port, entries)
			}
		}

		// A later release adds a field, which must outlast rewrites both before and after a reread.
		const field = `"later":1`
		if _, err := client.Put(t.Context(), key, append([]byte("{"+field+","), stored.Value[1:]...), sdk.WithLease(stored.Lease)); err != nil {
			t.Fatal(err)
		}
		for port := uint32(84); port < 88; port++ {
			if stored, _ := setPort(port); !bytes.Contains(stored.Value, []byte(field)) {
				t.Fatalf("port %d: got %s", port, stored.Value)
			}
			if port == 85 {
				<-time.After(2 * resyncEvery)
			}
		}
	})
}
