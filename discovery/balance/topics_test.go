package balance

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc/resolver"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/testutil/partialtest"
)

func openBalancer(t *testing.T, cfg Config) *Balancer {
	t.Helper()
	b, err := Open(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(b.Close)
	return b
}

// describe returns where the balancer sends the requests for a target.
func describe(t *testing.T, b *Balancer, of Target) (string, error) {
	target, err := b.resolve(t.Context(), of)
	if err != nil {
		return "", err
	}
	if _, err := target.next(t.Context(), func(*endpoint) bool { return true }); err != nil {
		return "", err
	}
	g, _ := target.state()
	var parts []string
	for _, e := range g.endpoints {
		parts = append(parts, e.addr)
	}
	for _, s := range g.sites {
		parts = append(parts, fmt.Sprint(s.dc, "=", s.share))
	}
	return strings.Join(parts, " "), nil
}

// A balancer that follows only the services in use must choose among the same endpoints as one that
// follows all. During an outage it may fail with ErrNotFollowed instead.
func TestPartialCatalogMatchesTheModel(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		rnd, c := rand.New(rand.NewPCG(1, 1)), partialtest.Start(t)
		whole, failed := openBalancer(t, Config{Client: c.Store}), 0
		for range 4 {
			partial := openBalancer(t, Config{Client: c.Client(), Follow: catalog.FollowUsed})
			compare := func(mayFail bool) {
				name := partialtest.Pick(rnd, "web", "api", "db", "web.shop", "pay.shop", "none") + partialtest.Pick(rnd, "", "", "?tag=blue", "?port=http", "?dc=eu", "?dc=asia")
				of, _ := ParseTarget(name)
				got, err := describe(t, partial, of)
				want, wantErr := describe(t, whole, of)
				if mayFail && errors.Is(err, catalog.ErrNotFollowed) && !errors.Is(err, ErrNoInstance) {
					failed++
				} else if got != want || fmt.Sprint(err) != fmt.Sprint(wantErr) {
					t.Fatalf("%s: got %q, %v; want %q, %v", name, got, err, want, wantErr)
				}
			}
			for range 8 {
				for range 3 {
					c.Write(partialtest.RandomWrite(rnd))
				}
				c.Settle()
				compare(false)
			}
			c.Disconnect()
			for range 30 {
				compare(true)
			}
			partial.Close()
			c.Reconnect()
		}
		if failed == 0 {
			t.Error("no request failed during an outage: the test covers too little")
		}
	})
}

// echoHost responds to each request with a status line that holds the address it was sent to.
type echoHost struct{}

func (echoHost) RoundTrip(r *http.Request) (*http.Response, error) {
	return &http.Response{Status: r.URL.Host, Body: http.NoBody}, nil
}

// recordingConn passes a resolver's addresses and errors to a channel.
type recordingConn struct {
	resolver.ClientConn
	told chan any
}

func (c recordingConn) UpdateState(s resolver.State) error {
	var addrs []string
	for _, a := range s.Addresses {
		addrs = append(addrs, a.Addr)
	}
	c.told <- strings.Join(addrs, " ")
	return nil
}

func (c recordingConn) ReportError(err error) { c.told <- err }

func TestTargetsPinTheirServicesWhileInUse(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := partialtest.Start(t)
		c.Write("inst web/a 10.0.0.1:80/http", "inst api/a 10.0.0.2:80/http", `svc db {"failover_dcs":["eu"]}`, "inst db/a 10.0.0.3:80/http")
		if _, err := Open(t.Context(), Config{Client: c.Store, Services: []string{"a b"}}); err == nil {
			t.Error("Open accepts an invalid service name")
		}
		b := openBalancer(t, Config{Client: c.Client(), Follow: catalog.FollowUsed, Services: []string{"db"}})
		get := func(service, want string, wantErr error) {
			t.Helper()
			q := &http.Request{URL: &url.URL{Scheme: "http", Host: service + ".svc.muster.internal"}}
			r, err := b.Transport(echoHost{}).RoundTrip(q.WithContext(t.Context()))
			if !errors.Is(err, wantErr) || err == nil && r.Status != want {
				t.Errorf("%s: got %v, %v; want %s, %v", service, r, err, want, wantErr)
			}
		}
		pinned := func(want ...string) {
			t.Helper()
			b.mu.Lock()
			defer b.mu.Unlock()
			var got []string
			for of := range b.mu.targets {
				got = append(got, of.Service)
			}
			slices.Sort(got)
			if !slices.Equal(got, want) {
				t.Errorf("the targets are %q, want %q", got, want)
			}
		}
		get("web", "10.0.0.1:80", nil)
		get("none", "", ErrNoInstance)
		pinned("web")
		if b.Staleness(Target{NS: "default", Service: "api"}) == 0 || b.Staleness(Target{NS: "default", Service: "web"}) != 0 {
			t.Error("Staleness does not tell a followed service from an unknown one")
		}

		c.Write("inst eu:db/a 10.2.0.1:80/http", "inst db/a -")
		c.Settle()
		c.Disconnect()
		get("db", "10.2.0.1:80", nil)
		get("api", "", catalog.ErrNotFollowed)
		conn := recordingConn{told: make(chan any, 16)}
		r, err := resolverBuilder{b}.Build(resolver.Target{URL: url.URL{Path: "/api"}}, conn, resolver.BuildOptions{})
		if err != nil {
			t.Fatal(err)
		}
		if err, _ := (<-conn.told).(error); !errors.Is(err, catalog.ErrNotFollowed) {
			t.Errorf("gRPC during the outage: got %v, want ErrNotFollowed", err)
		}
		c.Reconnect()
		if got := <-conn.told; got != "10.0.0.2:80" {
			t.Errorf("gRPC after the outage: got %v", got)
		}

		b.mu.Lock()
		b.mu.targets[Target{NS: "default", Service: "db", Port: "http"}].used = time.Now().Add(-2 * maxIdle)
		b.mu.Unlock()
		c.Write("inst web/a -")
		c.Settle()
		pinned("api")
		r.Close()
		pinned()
	})
}
