package httpapi

import (
	"errors"
	"net/http"
	"testing"
	"testing/synctest"

	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/sdk"
)

// unloadedSource is a Source for tests that only write.
type unloadedSource struct{ Source }

func (unloadedSource) Snapshot() *catalog.Snapshot { return nil }

func TestAFullStoreTakesFailuresOverHTTP(t *testing.T) {
	const path, at = "/v1/services/web/instances/a", `"endpoints": [{"addr": "10.0.0.7", "port": 80}]`
	for name, c := range map[string]struct {
		method, path, body string
		within, beyond     int // the HTTP status before and after the reserve is used up
	}{
		"report":       {http.MethodPut, path + "/health", `{"status": "CRITICAL"}`, http.StatusNoContent, http.StatusNoContent},
		"registration": {http.MethodPut, path, `{` + at + `, "status": "CRITICAL"}`, http.StatusInsufficientStorage, http.StatusInsufficientStorage},
		"drain":        {http.MethodPut, path + "/override", `{"state": "drain"}`, http.StatusOK, http.StatusInsufficientStorage},
	} {
		for _, beyond := range []bool{false, true} {
			synctest.Test(t, func(t *testing.T) {
				must := func(err error) {
					t.Helper()
					if err != nil {
						t.Fatalf("%s, beyond the reserve: %t: %v", name, beyond, err)
					}
				}
				member := membertest.Open(t)
				client, m := member.Client(t), &writersModel{mux: http.NewServeMux()}
				must(New(Config{Source: unloadedSource{}, Client: client}).Mount(func(pattern string, h http.Handler) error { m.mux.Handle(pattern, h); return nil }))
				var g Grant
				must(m.send(t, http.StatusOK, http.MethodPut, path, `{`+at+`}`, &g))
				_, err := member.Propose(t.Context(), machine.SetSettings, machine.Settings{Quota: 1}.Encode(), auth.Root, 0)
				must(err)
				code, renewal := c.within, http.StatusOK
				for size := 32 << 10; beyond && size > 0; {
					code, renewal = c.beyond, http.StatusNotFound
					if _, err := client.Put(t.Context(), registry.Prefix+"note/x",
						make([]byte, size)); errors.Is(err, sdk.ErrNoSpace) {
						size /= 4
					} else {
						must(err)
					}
				}

				must(m.send(t, code, c.method, c.path, c.body, nil))
				must(m.send(t, renewal, http.MethodPost, "/v1/leases/"+g.Lease+"/renew", "", nil))
				records, _, err := registry.New(registry.Config{Store: client}).List(t.Context(), "", "")
				must(err)
				if beyond != (len(records) == 0) || !beyond &&
					registry.Effective(&records[0].Instance, records[0].Health, records[0].Override, false).Serving() {
					t.Errorf("%s, beyond the reserve: %t: the registry has %+v", name, beyond, records)
				}
			})
		}
	}
}
