package consul

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"testing"
	"testing/iotest"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/registrar"
	"github.com/musterhq/muster/sdk"
)

func TestErrorsHaveTheStatusesThatClientsExpect(t *testing.T) {
	for err, want := range map[error]int{
		sdk.ErrUnauthenticated: 403, sdk.ErrPermissionDenied: 403, registry.ErrInvalid: 400, registrar.ErrConfig: 400,
		sdk.ErrTooManyRequests: 429, sdk.ErrUnavailable: 500, sdk.ErrNoSpace: 500, statusError(418, "own"): 418,
	} {
		if got, text := describe(fmt.Errorf("call: %w", err)); got != want || text == "" {
			t.Errorf("%v: got %d %q, want %d", err, got, text, want)
		}
	}
}

func TestADenialKeepsTheMembersReason(t *testing.T) {
	for reason, want := range map[string]string{
		"":                                "Permission denied: the user's roles",
		": node h1 may register only web": "Permission denied: node h1 may register only web",
	} {
		err := errors.Join(sdk.ErrPermissionDenied, status.Error(codes.PermissionDenied, "etcdserver: permission denied"+reason))
		if code, got := describe(err); code != http.StatusForbidden || !strings.HasPrefix(got, want) {
			t.Errorf("got %d %q, want 403 %q", code, got, want)
		}
	}
	// The agent also applies the host rule itself.
	if _, got := describe(errors.Join(sdk.ErrPermissionDenied, keyspace.Refusal("only web"))); got != "Permission denied: only web" {
		t.Errorf("got %q, want the host rule's reason", got)
	}
}

func TestOpenNeedsEachRequiredField(t *testing.T) {
	inBubble(t, func(r *rig) {
		for i, unset := range []func(*Config){
			func(c *Config) { c.Catalog = nil }, func(c *Config) { c.Revision = nil }, func(c *Config) { c.Registrar = nil },
			func(c *Config) { c.Identify = nil }, func(c *Config) { c.Client = nil }, func(c *Config) { c.MayRead = nil },
			func(c *Config) { c.MayWrite = nil },
		} {
			cfg := r.cfg
			unset(&cfg)
			if api, err := Open(r.Context(), cfg); err == nil {
				api.Close()
				r.Errorf("field %d is not required", i)
			}
		}
	})
}

func TestOnlyListedHostNamesAreServed(t *testing.T) {
	inBubble(t, func(r *rig) {
		api := r.api.Load()
		api.cfg.Hosts = []string{"Agent.example."}
		for host, code := range map[string]int{"agent.example:8500": 200, "AGENT.example.": 200, "LOCALHOST": 200, "other.example": 421, "x.agent.example": 421} {
			r.do("GET catalog/services", "Host", host).is(code)
		}
		ctx := context.WithValue(r.Context(), http.LocalAddrContextKey, &net.UnixAddr{Net: "unix"})
		w := httptest.NewRecorder()
		api.ServeHTTP(w,
			httptest.NewRequestWithContext(ctx, http.MethodGet, "http://other.example/v1/catalog/services", nil))
		if w.Code != 200 {
			r.Errorf("on a Unix socket: got %d %s", w.Code, w.Body)
		}
		api.cfg.Hosts = []string{"*"}
		r.do("GET catalog/services", "Host", "other.example").is(200)
	})
}

func TestAnInterruptedUploadWritesNothing(t *testing.T) {
	inBubble(t, func(r *rig) {
		w, body := httptest.NewRecorder(), iotest.TimeoutReader(strings.NewReader("the first half"))
		r.api.Load().ServeHTTP(w,
			httptest.NewRequestWithContext(r.Context(), http.MethodPut, "http://localhost/v1/kv/a", body))
		if w.Code != 400 {
			r.Errorf("got %d %s", w.Code, w.Body)
		}
		r.do("GET kv?keys").is(200, "=[]")
		r.do("PUT kv/a " + strings.Repeat("x", maxBody)).is(200)
	})
}

func TestAClientThatLeavesEndsItsWait(t *testing.T) {
	inBubble(t, func(r *rig) {
		api := r.api.Load()
		for _, path := range []string{"catalog/services?", "kv/a?"} {
			ctx, leave := context.WithTimeout(r.Context(), time.Second)
			began, target := time.Now(), "http://localhost/v1/"+path+"index="+r.do("GET "+path).index()
			api.ServeHTTP(httptest.NewRecorder(), httptest.NewRequestWithContext(ctx, http.MethodGet, target, nil))
			leave()
			if took := time.Since(began); took != time.Second || len(api.indexes.waiting) > 0 {
				r.Errorf("%s: returned after %v, and left %v", path, took, api.indexes.waiting)
			}
		}
	})
}

// Requests that differ in one parameter must not share a cached response body. If that parameter
// were missing from the cache key, a request would get the previous request's body.
func TestSharedEncodingsAreNotMixedUp(t *testing.T) {
	inBubble(t, func(r *rig) {
		r.write("inst web/a 10.0.0.1:80 node=h1 zone=z1 tags=x", "inst web/b 10.0.0.2:80 node=h2 zone=z2", "inst web.shop/c 10.0.0.3:80", "health web/b CRITICAL")
		r.do("GET health/service/web").is(200, "10.0.0.1", "10.0.0.2", "!\n")
		for _, query := range []string{"passing", "tag=x", "node-meta=zone:z1", "filter=" + url.QueryEscape("Node.Node == h1")} {
			r.do("GET health/service/web?"+query).is(200, "10.0.0.1", "!10.0.0.2")
		}
		r.do("GET health/service/web?pretty").is(200, "\n")
		r.do("GET health/service/web", "X-Consul-Namespace", "Shop").is(200, "10.0.0.3", "!10.0.0.1")
		for range 8 {
			for node, first := range map[string]string{"h1": "10.0.0.1", "H2": "10.0.0.2"} {
				if body := r.do("GET catalog/service/web?near="+node).is(200, "10.0.0.1", "10.0.0.2").Body.String(); !strings.HasPrefix(body[strings.Index(body, "10.0.0."):], first) {
					r.Errorf("near %s: got %s", node, body)
				}
			}
		}
		long := strings.Repeat("x", minGzipSize/2)
		r.write(fmt.Sprintf(`inst big/a 10.0.0.4:80 {"meta":{"a":%q,"b":%[1]q}}`, long))
		for accepted, want := range map[string]string{"": "", "gzip;q=0": "", "br, gzip": "gzip"} {
			if got := r.do("GET health/service/big", "Accept-Encoding", accepted).is(200).Header().Get("Content-Encoding"); got != want {
				r.Errorf("Accept-Encoding %q: got %q", accepted, got)
			}
		}
	})
}

func TestRoutesNameTheirAlternatives(t *testing.T) {
	inBubble(t, func(r *rig) {
		if allow := r.do("POST kv/a").is(405).Header().Get("Allow"); allow != "GET, PUT, DELETE" {
			r.Errorf("Allow is %q", allow)
		}
		r.do("GET catalog/services/x").is(404)
		r.do("GET catalog/services?partition=default").is(200)
		for _, line := range []string{"GET catalog/services?partition=a", "GET catalog/services?sameness-group=a", "PUT kv/a?release=s&acquire=s", "PUT catalog/deregister {}"} {
			r.do(line).is(400)
		}
		// The query parameter takes precedence over the header.
		r.do("GET catalog/services?token=/web/", "X-Consul-Token", "/muster/").is(403)
	})
}

func TestTheFirstWriteInANewHistoryRejectsAnOldIndex(t *testing.T) {
	inBubble(t, func(r *rig) {
		r.populate(r.member, 0, "old")
		index := r.do("GET kv/app/a").index()
		next := membertest.Open(r.T)
		r.populate(next, 0, "new")
		r.connect(next)
		r.pass(noticed)
		api := r.api.Load()
		api.cfg.Revision = func(context.Context) (int64, error) { return 0, errors.New("no quorum") }
		r.do("DELETE kv/app/a?cas="+index).is(500, "no quorum")
		api.cfg.Revision = r.cfg.Revision
		r.do("PUT kv/app/a?cas="+index+" lost").is(200, "=false")
		r.do("GET kv/app/a?raw").is(200, "=new")
	})
}

func TestNoLookupIsAnsweredBeforeTheFirstSnapshot(t *testing.T) {
	inBubble(t, func(r *rig) {
		r.write("inst web/a 10.0.0.1:80")
		r.stop()
		r.network.Set(memberAddress, nil)
		r.start()
		for _, path := range []string{"health/service/web", failingOver, "health/checks/web", "health/node/h1", "health/state/any", "catalog/services", "catalog/service/web", "catalog/nodes", "catalog/node/h1", "catalog/datacenters"} {
			r.do("GET "+path).is(500, "No cluster leader")
		}
	})
}

func TestSharedEncodingsAreBounded(t *testing.T) {
	inBubble(t, func(r *rig) {
		for i := range maxBodyBytes/(64<<10) + 2 {
			r.do(fmt.Sprintf("GET health/service/web?tag=%d%s", i, strings.Repeat("x", 64<<10))).is(200)
		}
		if n := len(r.api.Load().bodies.known); n > 4 {
			r.Errorf("%d encodings are kept after the limit was reached", n)
		}
	})
}
