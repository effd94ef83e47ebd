package registrar

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"go.etcd.io/etcd/api/v3/authpb"

	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/sdk"
)

// A copyRig runs copies of the service web on the host h1.
type copyRig struct {
	*testing.T
	member *membertest.Member
	client *sdk.Client
	store  Store
}

// open starts a registrar for a service with the given fields. It may have more settings.
func (c *copyRig) open(opts Options, fields string, settings ...string) *Registrar {
	c.Helper()
	text := "node: {name: h1, addr: 10.0.0.1}\nservices: [{name: web, " + fields + "}]\n" + strings.Join(settings, "\n")
	opts.Store, opts.AppendPorts = c.store, true
	r := must.Have(Open(c.Context(), config(c.T, text), opts))(c)
	c.Cleanup(r.Abandon)
	return r
}

func (c *copyRig) start(port int, settings ...string) *Registrar {
	c.Helper()
	defer pass(time.Second)
	return c.open(Options{}, fmt.Sprintf("ports: {http: %d}", port), settings...)
}

// claim starts a copy as a sidecar does, and returns the IDs that its command is told.
func (c *copyRig) claim(port int) (ids string, done func()) {
	r := c.open(Options{OnBatch: func(end func()) { done = end }}, fmt.Sprintf("ports: {http: %d}", port))
	ctx, cancel := context.WithTimeout(c.Context(), time.Second)
	defer cancel()
	for _, ref := range r.Claim(ctx) {
		ids += " " + ref.ID
	}
	return strings.TrimSpace(ids), done
}

func (c *copyRig) stop(r *Registrar) { must.Do(c, r.Close(c.Context())) }

func (c *copyRig) put(key string) { must.Have(c.client.Put(c.Context(), key, []byte("{}")))(c) }

// expect compares the instances that are up, each written as ID:PORT.
func (c *copyRig) expect(want string) {
	c.Helper()
	records, _, err := registry.New(registry.Config{Store: c.client}).List(c.Context(), "default", "web")
	must.Do(c, err)
	var got []string
	for _, rec := range records {
		if rec.Instance.State == registry.StateUp {
			got = append(got, fmt.Sprintf("%s:%d", rec.Ref.ID, rec.Instance.Endpoints[0].Port))
		}
	}
	if strings.Join(got, " ") != want {
		c.Fatalf("got the instances %q, want %q", got, want)
	}
}

// A racingStore runs a function before the first registration.
type racingStore struct {
	Store
	before func()
}

func (s racingStore) Register(ctx context.Context, lease int64, regs ...registry.Registration) (int64, error) {
	s.before()
	return s.Store.Register(ctx, lease, regs...)
}

func TestCopiesOnOneHost(t *testing.T) {
	const both = "h1-web:81 h1-web-82:82"
	for name, run := range map[string]func(c *copyRig){
		"each keeps its ID while it runs": func(c *copyRig) {
			first, second, _ := c.start(81), c.start(82), c.start(83)
			c.expect(both + " h1-web-83:83")
			c.stop(first)
			must.Do(c, c.client.Revoke(c.Context(), second.Status().Lease))
			pass(3 * time.Minute)
			c.expect("h1-web-82:82 h1-web-83:83")
			if s := second.Status(); !s.Ready {
				c.Errorf("got the status %+v, want a ready one", s)
			}
		},
		"the transaction decides a race": func(c *copyRig) {
			plain, reached, proceed := c.store, make(chan bool), make(chan bool)
			c.store = racingStore{plain, sync.OnceFunc(func() { close(reached); <-proceed })}
			c.open(Options{}, "ports: {http: 82}")
			<-reached
			c.store = plain
			c.open(Options{}, "ports: {http: 81}") // with the same epoch, which the other could replace
			pass(time.Millisecond)
			close(proceed)
			pass(time.Second)
			c.expect(both)
		},
		"restarts take over in any order": func(c *copyRig) {
			first, second := c.start(81), c.start(82)
			first.Abandon()
			second.Abandon()
			c.start(82)
			c.start(81)
			pass(3 * time.Minute)
			c.expect(both)
		},
		"a record keeps the ID": func(c *copyRig) {
			first, second := c.start(81), c.start(82)
			c.stop(first)
			second.Abandon()
			c.start(82)
			c.expect("h1-web-82:82")
		},
		"an override keeps the ID": func(c *copyRig) {
			c.put(keyspace.Overrides + "default/web/h1-web-82")
			c.start(82)
			c.expect("h1-web-82:82")
		},
		"lease files keep the IDs": func(c *copyRig) {
			dir := c.TempDir()
			file := func(name string) string { return fmt.Sprintf("lease: {file: %q}", filepath.Join(dir, name)) }
			first, second := c.start(81, file("1")), c.start(82, file("2"))
			first.Abandon()
			second.Abandon()
			c.start(82, file("2"))
			c.start(91, file("1"))
			c.expect("h1-web:91 h1-web-82:82")
		},
		"a suspect is replaced": func(c *copyRig) {
			first := c.start(81)
			first.Abandon()
			c.put(registry.SuspectMark + keyspace.FormatLease(first.Status().Lease))
			c.start(82)
			c.expect("h1-web:82")
		},
		"a silent registrar is replaced": func(c *copyRig) {
			c.start(81).Abandon()
			pass(DefaultTTL * 2 / 3)
			c.start(82)
			c.expect("h1-web:82")
		},
		"an added port makes no copy": func(c *copyRig) {
			c.start(81).Abandon()
			c.open(Options{}, "ports: {admin: 91, http: 81}")
			pass(time.Second)
			c.expect("h1-web:91")
		},
		"a given ID stays, and the displaced copy moves": func(c *copyRig) {
			c.start(82)
			c.open(Options{}, "id: h1-web, ports: {http: 81}")
			pass(DefaultTTL / 2)
			c.expect(both)
		},
		"a narrow role is enough": func(c *copyRig) {
			c.client = c.member.EnableAuth(c.T, "web")
			membertest.Grant(c.T, c.client, "web", authpb.Permission_READWRITE,
				keyspace.Instances+"default/web/", keyspace.Health+"default/web/")
			c.store = NewStore(c.member.Login(c.T, "web"))
			c.start(81)
			c.start(82)
			c.expect(both)
		},
		"a ttl check has both names": func(c *copyRig) {
			c.start(81)
			second := c.open(Options{}, "ports: {http: 82}, checks: [{ttl: 1h}]")
			pass(time.Second)
			for _, name := range []string{"h1-web/ttl", "h1-web-82/ttl"} {
				w := httptest.NewRecorder()
				second.API().ServeHTTP(w, httptest.NewRequest(http.MethodPut, "http://localhost/v1/pass/"+name, nil))
				if w.Code != http.StatusNoContent {
					c.Errorf("%s: got %d %s", name, w.Code, w.Body)
				}
			}
			pass(time.Second)
			c.expect(both)
		},
		"a claim holds the ID without traffic": func(c *copyRig) {
			first, startFirst := c.claim(81)
			second, startSecond := c.claim(82)
			if first != "h1-web" || second != "h1-web-82" {
				c.Errorf("got the IDs %q and %q", first, second)
			}
			pass(time.Minute)
			c.expect("")
			startSecond()
			startFirst()
			pass(time.Second)
			c.expect(both)
		},
		"a claim in an outage names both IDs": func(c *copyRig) {
			c.start(81)
			f := newFake()
			f.down, c.store = true, f
			if got, _ := c.claim(82); got != "h1-web h1-web-82" {
				c.Errorf("got the IDs %q", got)
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				member := membertest.Open(t)
				client := member.Client(t)
				run(&copyRig{t, member, client, NewStore(client)})
			})
		})
	}
}
