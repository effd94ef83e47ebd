package agent

import (
	"errors"
	"log/slog"
	"strings"
	"testing"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/musterhq/muster/discovery"
	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/slot"
	"github.com/musterhq/muster/sdk"
)

func TestRefusalOfALocalProgramNamesTheGrant(t *testing.T) {
	slot.Parallel(t)
	const grant = "host-group grant shop --local-role"
	_, h := harness.StartShop(t)
	wantGrant := func(what, answer string) {
		t.Helper()
		if !strings.Contains(answer, grant) || strings.Contains(strings.ToLower(answer), "password") {
			t.Errorf("%s: got %q, want the grant and no password", what, answer)
		}
	}

	calls := append(cachedReads(h), writes(h, "shop")...)
	for _, call := range append(calls,
		localCall{"PUT", h.HTTP + "/v1/agent/services/a", `{"name": "web", "ports": {"http": 80}}`},
		localCall{"PUT", h.HTTP + "/v1/services/web/instances/b", `{"endpoints": [{"addr": "10.0.0.7", "port": 80}]}`},
		localCall{"PUT", h.Consul + "/v1/agent/service/register", `{"Name": "web", "Port": 80}`},
	) {
		_, answer := call.try(t)
		wantGrant(call.url, answer)
		// No local role would admit these.
		for _, header := range [][]string{{"Authorization", "Bearer wrong"}, {"X-Forwarded-For", "10.0.0.9"}} {
			headers := append([]string{"Grpc-Metadata-Muster-Unadmitted", "1"}, header...)
			if _, answer := call.try(t, headers...); strings.Contains(answer, grant) {
				t.Errorf("%s with %s: got %q", call.url, header[0], answer)
			}
		}
	}

	ctx := harness.Within(t, harness.WaitTimeout)
	cfg := sdk.Config{Endpoints: []string{h.Etcd}, Logger: slog.New(slog.DiscardHandler)}
	client := harness.Must[*sdk.Client](t)(sdk.Open(ctx, cfg))
	defer client.Close()
	failures := map[string]error{}
	_, failures["put"] = client.Put(ctx, "shop/k", nil)
	_, failures["get"] = client.Get(ctx, "shop/k")
	_, failures["cached get"] = client.Get(ctx, "shop/k", sdk.WithSerializable())
	_, failures["announce"] = discovery.Announce(ctx, client, discovery.Instance{
		Svc: "web", Endpoints: []discovery.Endpoint{{Addr: "10.0.0.7", Port: 80}},
	})
	for _, failures["watch"] = range client.Watch(ctx, "shop/k") {
		break
	}
	for what, err := range failures {
		if !errors.Is(err, sdk.ErrUnauthenticated) {
			t.Fatalf("%s: got %v, want ErrUnauthenticated", what, err)
		}
		wantGrant(what, err.Error())
	}

	// etcd's client recognizes this error by its message.
	etcd := harness.Must[*clientv3.Client](t)(clientv3.New(clientv3.Config{Endpoints: []string{h.Etcd}}))
	defer etcd.Close()
	if _, err := etcd.Put(ctx, "shop/k", ""); !errors.Is(err, rpctypes.ErrUserEmpty) {
		t.Errorf("etcd's client got %v, want %v", err, rpctypes.ErrUserEmpty)
	}
}
