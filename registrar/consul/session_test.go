package consul

import (
	"context"
	"encoding/json"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/internal/keyspace/consulstate"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/limit/fairshare"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/sdk"
)

// The rig has no leader that frees keys. Package cmd/internal/member tests that part.

func (r *rig) recordHost(node string, a hostrecord.Address) {
	a.Addr = "10.0.0.1"
	must.Get(r.direct.Put(r.Context(), hostrecord.AddressKey(node), hostrecord.Encode(a)))
}

func (r *rig) createSession(body string) string {
	r.Helper()
	var created struct{ ID string }
	if a := r.do("PUT session/create " + body).is(200); json.Unmarshal(a.Body.Bytes(), &created) != nil {
		r.FailNow()
	}
	return created.ID
}

func TestSessionsReadBackAsInConsul(t *testing.T) {
	inBubble(t, func(r *rig) {
		r.recordHost("h1", hostrecord.Address{})
		r.register("w", "")
		for body, want := range map[string]string{
			``:                                       `"Name":"","Node":"h1","LockDelay":15000000000,"Behavior":"release","TTL":"","NodeChecks":["serfHealth"],"ServiceChecks":null,"CreateIndex"`,
			`{"name":"a","ttl":"15.0s","other":1}`:   `"Name":"a","Node":"h1","LockDelay":15000000000,"Behavior":"release","TTL":"15.0s"`,
			`{"Node":"H1","Behavior":"delete"}`:      `"Node":"H1","LockDelay":15000000000,"Behavior":"delete"`,
			`{"TTL":"0s","LockDelay":0}`:             `"LockDelay":0,"Behavior":"release","TTL":"0s"`,
			`{"LockDelay":5}`:                        `"LockDelay":5000000000,`,
			`{"LockDelay":5000}`:                     `"LockDelay":5000,`,
			`{"LockDelay":"2m"}`:                     `"LockDelay":120000000000,`,
			`{"Checks":[]}`:                          `"NodeChecks":[],"ServiceChecks":null,"CreateIndex"`,
			`{"Checks":["serfHealth"]}`:              `"NodeChecks":["serfHealth"],"ServiceChecks":null,"CreateIndex"`,
			`{"NodeChecks":null}`:                    `"NodeChecks":null,"ServiceChecks":null,"CreateIndex"`,
			`{"Checks":["service:w"]}`:               `"NodeChecks":["serfHealth"],"ServiceChecks":null,"Checks":["service:w"]`,
			`{"ServiceChecks":[]}`:                   `"ServiceChecks":[],`,
			`{"ServiceChecks":[{"ID":"service:w"}]}`: `"ServiceChecks":[{"ID":"service:w","Namespace":""}]`,
		} {
			id := r.createSession(body)
			r.do("GET session/info/"+strings.ToUpper(id)).is(200, `[{"ID":"`+id+`",`, want)
			r.do("PUT session/renew/"+id).is(200, want)
			r.do("GET session/list").is(200, id)
			r.do("GET session/node/H1").is(200, id)
		}
		r.do("GET session/node/h2").is(200, "=[]")
	})
}

func TestAUserHasALimitedNumberOfSessions(t *testing.T) {
	inBubble(t, func(r *rig) {
		r.stop()
		identify, user := r.cfg.Identify, "a"
		r.cfg.Identify = func(q *http.Request, token string) context.Context {
			return fairshare.WithUser(identify(q, token), func(context.Context) string { return user })
		}
		r.start()
		r.recordHost("h1", hostrecord.Address{})
		var puts []sdk.Op
		for n := consulstate.MaxUserSessions - 1; n > 0; n-- {
			puts = append(puts, sdk.OpPut(keyspace.ConsulSessions+keyspace.NewSessionID("a"), consulstate.Encode(consulstate.Session{})))
			if n%100 == 1 {
				must.Get(r.direct.Txn(r.Context(), sdk.Txn{Then: puts}))
				puts = nil
			}
		}
		r.createSession("")
		r.do("PUT session/create").is(429, "limit of 20000 sessions")
		user = "b"
		r.createSession("")
	})
}

func TestInvalidSessionsAreRefused(t *testing.T) {
	for _, follow := range []catalog.Scope{catalog.FollowAll, catalog.FollowUsed} {
		t.Run(follow.String(), func(t *testing.T) {
			inBubble(t, func(r *rig) {
				r.stop()
				r.follow = follow
				r.start()
				r.do("PUT session/create").is(500, "this agent has no host record")
				r.recordHost("h1", hostrecord.Address{})
				r.recordHost("lost", hostrecord.Address{Lost: true})
				r.register("w", "")
				r.createSession(`{"Checks":["service:w"]}`)
				r.do("PUT agent/check/fail/service:w").is(200)
				r.pass(time.Second)
				before := r.member.View()
				for body, want := range map[string]string{
					`{"TTL":"9s"}`:                           "Invalid Session TTL '9000000000', must be between [10s=24h0m0s]",
					`{"TTL":"25h"}`:                          "Invalid Session TTL",
					`{"TTL":"x"}`:                            "Session TTL 'x' invalid",
					`{"Behavior":"x"}`:                       "Invalid Behavior setting 'x'",
					`{"Node":""}`:                            "Must provide Node",
					`{"Node":"no/such","Checks":[]}`:         "Missing node registration",
					`{"Node":"lost"}`:                        "Check 'serfHealth' is in critical state",
					`{"TTL":"10s","Checks":["no"]}`:          "Missing check 'no' registration",
					`{"ServiceChecks":[{"ID":"service:w"}]}`: "Check 'service:w' is in critical state",
				} {
					r.do("PUT session/create "+body).is(500, want)
				}
				for _, body := range []string{`{`, `{"TTL":10}`, `{"LockDelay":""}`, `{"LockDelay":true}`} {
					r.do("PUT session/create "+body).is(400, "Request decode failed")
				}
				r.do(`PUT session/create {"Name":"` + strings.Repeat("x", consulstate.MaxSize) + `"}`).is(413)
				r.do("PUT session/create?dc=other").is(500, "No path to datacenter")
				r.do("PUT session/destroy/abc").is(500, "UUID must be 36 characters")
				if after := r.member.View(); after.KV.Rev() != before.KV.Rev() || after.Leases.Len() != before.Leases.Len() {
					t.Error("a refused request changed the store")
				}
				// The check's new status has not reached the cluster yet.
				r.do("PUT agent/check/warn/service:w").is(200)
				r.createSession(`{"Checks":["service:w"]}`)
			})
		})
	}
}

func TestProvisionalFailureRefusesNewSessions(t *testing.T) {
	inBubble(t, func(r *rig) {
		const body = `{"Node":"h2","Checks":["service:w"]}`
		in := registry.Instance{NS: "default", Svc: "w", ID: "w", Node: "h2"}
		in.Normalize()
		report := func(status registry.Status, provisional ...string) {
			health := registry.Health{
				Status: status, Checks: map[string]registry.Status{"service": status}, Provisional: provisional,
			}
			must.Get(r.direct.Put(r.Context(), in.Ref().InstanceKey(), in.Encode()))
			must.Get(r.direct.Put(r.Context(), in.Ref().HealthKey(), health.Encode()))
			r.pass(time.Second)
		}
		for _, in.State = range []registry.State{registry.StateStarting, registry.StateUp} {
			report(registry.StatusCritical, "service")
			r.do("PUT session/create "+body).is(500, "Check 'service:w' is in critical state")
		}
		report(registry.StatusPassing)
		r.createSession(body)
	})
}

func TestSessionExpiresAfterTwiceItsTTL(t *testing.T) {
	inBubble(t, func(r *rig) {
		id := r.createSession(`{"TTL":"10s","Checks":[]}`)
		r.pass(14 * time.Second)
		r.stop()
		r.start()
		info, list := r.watch("session/info/"+id+"?"), r.watch("session/list?")
		r.do("GET session/info/"+id).is(200, id) // 19 s have passed
		r.pass(3 * time.Second)
		r.woken(info).is(200, "=[]")
		r.woken(list).is(200, "=[]")
		r.do("PUT session/renew/"+id).is(404, "Session id '"+id+"' not found")
		r.do("PUT session/destroy/"+id).is(200, "=true")

		id = r.createSession(`{"TTL":"10s","Checks":[]}`)
		for range 3 {
			r.pass(19 * time.Second)
			r.do("PUT session/renew/"+id).is(200, id)
		}
	})
}

func TestSessionQueriesKeepTheirIndexUntilAChange(t *testing.T) {
	inBubble(t, func(r *rig) {
		id := r.createSession(`{"Checks":[]}`)
		for _, path := range []string{"session/list", "session/node/h1", "session/info/" + id} {
			first := r.do("GET " + path)
			must.Get(r.direct.Put(r.Context(), "unrelated", nil))
			began := time.Now()
			if again := r.do("GET "+path+"?wait=16s&index="+first.index()).is(200, id); again.index() != first.index() || time.Since(began) < 15*time.Second {
				t.Errorf("%s: index %s became %s after %v", path, first.index(), again.index(), time.Since(began))
			}
		}
		before := r.do("GET session/list")
		must.Get(r.direct.Delete(r.Context(), keyspace.ConsulSessions+id))
		r.do("GET session/list?index="+before.index()).is(200, "=[]").after(before)
		list := r.watch("session/list?")
		id = r.createSession(`{"Checks":[]}`)
		r.woken(list).is(200, id)
	})
}

func TestDestroyWaitsForTheLeader(t *testing.T) {
	inBubble(t, func(r *rig) {
		id := r.createSession(`{"TTL":"1h","Checks":[]}`)
		destroyed := make(chan answer, 1)
		go func() { destroyed <- r.do("PUT session/destroy/" + id) }()
		r.blocked(destroyed)
		r.do("GET session/info/"+id).is(200, "=[]")
		r.do("PUT session/renew/" + id).is(404)
		must.Get(r.direct.Delete(r.Context(), keyspace.ConsulSessions+id))
		r.woken(destroyed).is(200, "=true")
		if n := r.member.View().Leases.Len(); n != 0 {
			t.Errorf("%d leases remain", n)
		}
	})
}

func FuzzSession(f *testing.F) {
	f.Add([]byte(`{"TTL":"10s","LockDelay":1e30,"Checks":["a"],"ServiceChecks":[{"ID":"b"}]}`))
	f.Fuzz(func(t *testing.T, body []byte) {
		s, ttl, err := parseSession(body, "h1")
		if err != nil {
			return
		}
		if _, err := consulstate.DecodeSession(consulstate.Encode(s)); err != nil || ttl < 0 || ttl > maxSessionTTL {
			t.Errorf("accepted %q with TTL %v: %v", body, ttl, err)
		}
	})
}
