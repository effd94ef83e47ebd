package link

import (
	"context"
	"errors"
	"fmt"
	"math"
	"net"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/musterhq/muster/discovery/balance"
	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/discovery/httpapi"
	"github.com/musterhq/muster/dnsserver/answer"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/linkstate"
	"github.com/musterhq/muster/sdk"
)

// The readers type bundles the components that read one data centre's catalog: DNS, the HTTP API
// and a balancer.
type readers struct {
	*catalog.Catalog
	at     *centre
	mux    *http.ServeMux
	web    http.RoundTripper
	closed string // a prefix that the HTTP caller may not read
	dead   string // dialing fails for addresses with this prefix
	dialed map[string]int
	cached map[answer.Question]*answer.Answer
}

func (c *centre) readers() *readers {
	r := &readers{at: c, mux: http.NewServeMux(), closed: "-", dead: "-", cached: map[answer.Question]*answer.Answer{}}
	api := httpapi.New(httpapi.Config{Source: r, Client: c.Client, Permit: func(_ context.Context, prefix string) error {
		if strings.HasPrefix(prefix, r.closed) {
			return sdk.ErrPermissionDenied
		}
		return nil
	}})
	api.Mount(func(pattern string, h http.Handler) error { r.mux.Handle(pattern, h); return nil })
	var err error
	r.Catalog, err = catalog.Open(c.t.Context(), catalog.Config{Client: c.Client, OnChange: api.Changed, MaxAge: 3 * time.Minute})
	c.ok(nil, err)
	r.FollowLinks()
	b, err := balance.Open(c.t.Context(), balance.Config{Client: c.Client})
	c.ok(b, err)
	r.web = b.Transport(roundTripper(r.dial))
	c.t.Cleanup(func() { r.Close(); b.Close() })
	pass(time.Second)
	return r
}

type roundTripper func(*http.Request) (*http.Response, error)

func (f roundTripper) RoundTrip(q *http.Request) (*http.Response, error) { return f(q) }

func (r *readers) dial(q *http.Request) (*http.Response, error) {
	r.dialed[q.URL.Host]++
	if strings.HasPrefix(q.URL.Host, r.dead) {
		return nil, &net.OpError{Op: "dial", Err: errors.New("timeout")}
	}
	return &http.Response{StatusCode: http.StatusOK}, nil
}

// send makes requests through the balancer, and counts them by address.
func (r *readers) send(name string, n int) map[string]int {
	r.dialed = map[string]int{}
	q := httptest.NewRequest(http.MethodGet, "http://"+name+".muster.internal/", nil)
	for range n {
		if _, err := r.web.RoundTrip(q); err != nil {
			r.dialed[err.Error()]++
		}
	}
	return r.dialed
}

// dig resolves a name like the DNS server, reusing a cached answer while it is valid.
func (r *readers) dig(name string, qtype uint16) string {
	q := answer.Question{Name: name + ".muster.internal.", Type: qtype}
	if a := r.cached[q]; a == nil || !a.Basis.Holds(r.Snapshot()) {
		z, _ := answer.NewZone(answer.Config{})
		r.cached[q] = z.Build(r.Snapshot(), q)
	}
	a := r.cached[q]
	if len(a.Records) == 0 {
		return dns.RcodeToString[a.Rcode]
	}
	var data []string
	for _, rrs := range append([][]dns.RR{a.Records}, a.Glue...) {
		for _, rr := range rrs {
			data = append(data, strings.TrimPrefix(rr.String(), rr.Header().String()))
		}
	}
	return strings.Join(data, " ")
}

func (r *readers) a(name string) string { return r.dig(name, dns.TypeA) }

func (r *readers) get(path string) *httptest.ResponseRecorder {
	w := httptest.NewRecorder()
	r.mux.ServeHTTP(w, httptest.NewRequest(http.MethodGet, path, nil))
	return w
}

// stream opens the event stream at path and calls the function meanwhile. It returns the events
// that were sent during that call.
func (r *readers) stream(path string, meanwhile func()) string {
	ctx, cancel := context.WithCancel(r.at.t.Context())
	w, q, done := httptest.NewRecorder(), httptest.NewRequestWithContext(ctx, http.MethodGet, path, nil), make(chan struct{})
	go func() { r.mux.ServeHTTP(w, q); close(done) }()
	pass(time.Second)
	meanwhile()
	pass(time.Second)
	cancel()
	<-done
	return w.Body.String()
}

func (r *readers) lookup(target string) string {
	return fmt.Sprint(balance.Lookup(r.at.t.Context(), r.at.Client, target))
}

func (c *centre) failover(below float64, dcs ...string) {
	reg := registry.New(registry.Config{Store: c.Client})
	c.ok(nil, reg.PutService(c.t.Context(),
		registry.Service{NS: "default", Name: "web", Failover: dcs, FailoverBelow: below}))
	pass(time.Second)
}

// pair returns two data centres, "us" and "eu", that are not linked yet. Each has one instance.
func pair(t *testing.T) (us, eu *centre, r *readers) {
	us, eu = newCentre(t, "us"), newCentre(t, "eu")
	us.register("u", "10.1.0.1")
	eu.register("e", "10.2.0.1")
	return us, eu, us.readers()
}

func TestLookupsDoNotNeedRemoteDataCentre(t *testing.T) {
	bubble(t, func(t *testing.T) {
		us, eu, r := pair(t)
		eu.cut()
		us.link(eu)
		us.failover(1, "eu")
		pass(15 * time.Second)
		begun := time.Now()
		equal(t, []any{r.a("web.svc"), r.a("web.svc.eu.dc"), r.get("/v1/services/web?dc=eu").Code, r.send("web.svc", 1)}, "[10.1.0.1 SERVFAIL 503 map[10.1.0.1:80:1]]")
		equal(t, time.Since(begun), "0s")
		contains(t, r.get("/v1/datacenters").Body, `"state":"new"`)
		eu.heal()
		pass(10 * time.Second)
		equal(t, r.a("web.svc.eu.dc"), "10.2.0.1")
	})
}

func TestFailoverRequiresLocalPolicy(t *testing.T) {
	bubble(t, func(t *testing.T) {
		us, eu, r := pair(t)
		us.fail("u")
		eu.failover(1, "eu", "us") // a policy in "eu" must not affect the readers in "us"
		answers := func() string {
			all := fmt.Sprint(r.a("web.svc"), r.get("/v1/services/web").Body, r.get("/v1/services").Body, r.get("/v1/sd/prometheus").Body, r.send("web.svc", 1), r.lookup("web"))
			// The link's writes advance the store's revision, which the catalog may learn at any time.
			return regexp.MustCompile(`"rev":\d+`).ReplaceAllString(all, "")
		}
		before, targets := answers(), r.get("/v1/sd/prometheus").Body
		us.link(eu)
		equal(t, answers(), before)
		us.failover(0, "eu")
		equal(t, []string{r.a("web.svc"), r.a("web.svc.us.dc"), r.a("u.web.default.svc")}, "[10.2.0.1 NOERROR NOERROR]")
		equal(t, r.get("/v1/sd/prometheus").Body, targets)
		contains(t, r.get("/v1/services/web?dc=us").Body, `"instances":[]`)
		contains(t, r.get("/v1/services/web?status=any").Body, "10.1.0.1")
	})
}

func TestDeadDataCentreLosesTraffic(t *testing.T) {
	bubble(t, func(t *testing.T) {
		us, eu, r := pair(t)
		ap := newCentre(t, "ap")
		ap.register("a", "10.3.0.1")
		us.link(eu)
		us.link(ap)
		us.fail("u")
		us.failover(0, "eu", "ap")
		equal(t, []any{r.a("web.svc"), r.send("web.svc", 9)}, "[10.2.0.1 map[10.2.0.1:80:9]]")
		tag := r.get("/v1/services/web").Header().Get("ETag")
		eu.cut()
		r.dead = "10.2."
		equal(t, r.send("web.svc", 9), "map[10.2.0.1:80:1 10.3.0.1:80:9]")
		contains(t, r.stream("/v1/watch?service=web", func() { pass(43 * time.Second) }), `"removed":["e"]`)
		equal(t, []any{r.a("web.svc"), r.lookup("web"), r.get("/v1/services/web").Header().Get("ETag") == tag}, "[10.3.0.1 [10.3.0.1:80] <nil> false]")

		// When no other instance is healthy, the stale data centre is used, and the response
		// reports the age of its data.
		ap.fail("a")
		pass(time.Second)
		equal(t, r.a("web.svc"), "10.2.0.1")
		equal(t, r.get("/v1/services/web").Header().Get("Age"), int(time.Since(r.Snapshot().Links()[1].Heard).Seconds()))
		pass(3 * time.Minute)
		equal(t, []string{r.a("web.svc"), r.a("web.svc.eu.dc")}, "[NOERROR SERVFAIL]")
	})
}

func TestRemoteInstancesResolveToReachableAddresses(t *testing.T) {
	bubble(t, func(t *testing.T) {
		us, eu, r := pair(t)
		eu.register("e", "10.1.0.1", func(in *registry.Instance) {
			in.TaggedAddrs, in.Tags = map[string]string{"wan": "192.0.2.7"}, []string{"v2"}
		})
		us.link(eu)
		us.failover(0, "eu")
		for _, name := range []string{"web.svc.eu.dc", "e.web.default.svc.eu.dc", "v2.tag.web.svc", "web.service.eu", "v2.web.service.eu.dc", "h1.node.eu"} {
			equal(t, name+r.a(name), name+"192.0.2.7")
		}
		for _, name := range []string{"_http._tcp.web.svc.eu.dc", "_web._tcp.service.eu", "_http._tcp.v2.tag.web.svc"} {
			equal(t, r.dig(name, dns.TypeSRV), "10 100 80 e.web.default.svc.eu.dc.muster.internal. 192.0.2.7")
		}
		for _, name := range []string{"dc", "eu.dc", "svc.eu.dc", "default.svc.eu.dc", "eu", "service.eu", "tag.web.svc"} {
			// These parent names must exist, because resolvers query a name's parents before the
			// name itself.
			equal(t, name+r.a(name), name+"NOERROR")
		}
		contains(t, r.get("/v1/services/web?dc=EU").Body, `"addr":"192.0.2.7"`)
		contains(t, r.get("/v1/services/web?tag=v2").Body, `"dc":"eu"`)
		contains(t, r.get("/v1/sd/prometheus?dc=eu").Body, `["192.0.2.7:80"],"labels":{"__meta_muster_dc":"eu"`)
		equal(t, []any{r.send("web.svc.eu.dc", 1), r.lookup("web?dc=eu"), eu.readers().a("web.svc")}, "[map[192.0.2.7:80:1] [192.0.2.7:80] <nil> 10.1.0.1]")

		eu.put(registry.ServiceKey("default", "www"), `{"external_name":"web.svc.muster.internal"}`)
		pass(time.Second)
		equal(t, r.a("www.svc.eu.dc"), "192.0.2.7")
	})
}

// Each data centre's member serves as its gRPC instance, so the member's name shows where a call
// went.
func TestGRPCCallsReachANamedDataCentreAndFailOverAndBack(t *testing.T) {
	bubble(t, func(t *testing.T) {
		us, eu, _ := pair(t)
		eu.register("e", "10.1.0.1", func(in *registry.Instance) {
			in.TaggedAddrs = map[string]string{"wan": "192.0.2.7"}
		})
		us.link(eu)
		us.failover(0, "eu")
		b, err := balance.Open(t.Context(), balance.Config{Client: us.Client})
		us.ok(b, err)
		defer b.Close()
		network := grpc.WithContextDialer(func(ctx context.Context, addr string) (net.Conn, error) {
			return map[string]*centre{"10.1.0.1:80": us, "192.0.2.7:80": eu}[addr].dial(ctx, addr)
		})
		caller := func(target string) func() string {
			conn, err := grpc.NewClient(target, append(b.GRPC(), network, grpc.WithTransportCredentials(insecure.NewCredentials()))...)
			us.ok(conn, err)
			t.Cleanup(func() { conn.Close() })
			return func() string {
				pass(time.Second)
				r, err := pb.NewKVClient(conn).Range(t.Context(), &pb.RangeRequest{Key: []byte(linkstate.NameKey)})
				us.ok(r, err)
				return string(r.Kvs[0].Value)
			}
		}
		equal(t, caller("muster:///web?dc=eu")(), "eu")
		call := caller("muster:///web")
		equal(t, call(), "us")
		us.fail("u")
		equal(t, call(), "eu")
		us.del(web("u").HealthKey())
		equal(t, call(), "us")
	})
}

func TestLinkCanBeRemoved(t *testing.T) {
	bubble(t, func(t *testing.T) {
		us, eu, r := pair(t)
		before := us.under("/")
		active, standby := us.link(eu), us.link(eu)
		equal(t, r.a("web.svc.eu.dc"), "10.2.0.1")
		eu.bootstrapAgain()
		contains(t, r.stream("/v1/watch?service=web&dc=eu", func() { us.ok(linkstate.Forget(t.Context(), us.Client, "eu")) }), `"removed":["e"]`)
		equal(t, []error{active(), standby()}, []error{ErrForgotten, ErrForgotten})
		equal(t, us.under("/"), before)
		equal(t, []any{r.a("web.svc.eu.dc"), r.a("eu.dc"), r.get("/v1/services?dc=eu").Code}, "[NXDOMAIN NXDOMAIN 404]")
		contains(t, r.send("web.svc.eu.dc", 1), "unknown data centre")
		eu.heal()
		eu.register("f", "10.2.0.2")
		us.link(eu)
		equal(t, r.a("web.svc.eu.dc"), "10.2.0.2")
	})
}

func TestTrafficComesBackAsGraduallyAsItLeft(t *testing.T) {
	bubble(t, func(t *testing.T) {
		us, eu, r := pair(t)
		us.del(linkstate.Instances)
		for i := range 5 {
			us.register(i, "10.1.0.1")
		}
		us.link(eu)
		us.failover(0.8, "eu")
		for _, ill := range []int{0, 1, 2, 3, 4, 5, 4, 3, 2, 1, 0} {
			us.del(web("").HealthKey())
			for i := range ill {
				us.fail(i)
			}
			pass(time.Second)
			got, want := float64(r.send("web.svc", 2000)["10.2.0.1:80"])/2000, max(0, float64(ill-1)/4)
			if math.Abs(got-want) > 0.08 || (r.a("web.svc") == "10.2.0.1") != (want > 0) {
				t.Errorf("%d unhealthy: %.2f goes to eu, want %.2f; DNS says %s", ill, got, want, r.a("web.svc"))
			}
		}
	})
}

func TestResumedStreamDropsRemoteInstancesAndCopyNeedsPermission(t *testing.T) {
	bubble(t, func(t *testing.T) {
		us, eu, r := pair(t)
		us.link(eu)
		us.fail("u")
		us.failover(0, "eu")
		r.closed = linkstate.Prefix
		for _, path := range []string{"services", "services/web", "services/web/instances/e", "nodes", "sd/prometheus"} {
			equal(t, r.get("/v1/"+path+"?dc=eu").Code, 403)
		}
		equal(t, r.get("/v1/watch?service=web&dc=eu").Code, 403)
		contains(t, r.get("/v1/services/web").Body, `"instances":[]`)
		contains(t, r.get("/v1/datacenters").Body, `"datacenters":[]`)
		r.closed = "-"
		resume := fmt.Sprint("/v1/watch?service=web&rev=", r.Snapshot().Rev())
		contains(t, r.stream(resume, func() {}), `"reset":true,"instances":[{"id":"e"`)
		us.failover(0)
		contains(t, r.stream(resume, func() {}), `"reset":true,"instances":[]`)
	})
}

func TestServiceIsNotReportedEmptyBeforeReplicasLoad(t *testing.T) {
	bubble(t, func(t *testing.T) {
		us, eu, r := pair(t)
		us.link(eu)
		r.Close()
		var err error
		r.Catalog, err = catalog.Open(t.Context(), catalog.Config{Client: us.Client})
		us.ok(nil, err)
		us.fail("u")
		us.failover(0, "eu")
		equal(t, []any{r.a("web.svc"), r.get("/v1/services/web").Code}, "[SERVFAIL 503]")
		r.FollowLinks()
		pass(time.Second)
		equal(t, []any{r.a("web.svc"), r.get("/v1/services/web").Code}, "[10.2.0.1 200]")
	})
}

func TestAReaderThatStartsWithoutTheStoreHasTheCopiesAndTheirAge(t *testing.T) {
	bubble(t, func(t *testing.T) {
		us, eu, r := pair(t)
		us.link(eu)
		r.Close()
		client, err := sdk.Open(t.Context(), eu.config(us).Source)
		us.ok(client, err)
		defer client.Close()
		cfg := catalog.Config{Client: client, File: filepath.Join(t.TempDir(), "registry")}
		for _, stale := range []bool{false, true} {
			r.Catalog, err = catalog.Open(t.Context(), cfg)
			us.ok(nil, err)
			r.FollowLinks()
			pass(time.Second)
			equal(t, []any{r.a("web.svc.eu.dc"), r.Snapshot().Links()[0].Stale}, []any{"10.2.0.1", stale})
			r.Close()
			us.cut()
			pass(linkstate.StaleAfter)
		}
	})
}
