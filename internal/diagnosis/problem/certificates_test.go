package problem

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"fmt"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
)

const day = 24 * time.Hour

// managed gives the world CAs, and a caller who is root.
func (w *world) managed(lifetime time.Duration) *Enrollment {
	w.Enrollment = &Enrollment{Now: noon, Trust: enroll.Trust{Generation: 1, Lifetime: int64(lifetime)}}
	w.Hosts.Identity = func(user string) *enroll.Identity {
		for _, id := range w.Enrollment.Identities {
			if id.User() == user {
				return id
			}
		}
		return nil
	}
	return w.Enrollment
}

// enrolled adds a host whose certificate has the given time left.
func (w *world) enrolled(name string, h hostrecord.Host, left time.Duration) *enroll.Identity {
	id := &enroll.Identity{Kind: enroll.Agent, Name: name, NotAfter: noon.Add(left).UnixNano()}
	w.host(name, h)
	w.Enrollment.Identities = append(w.Enrollment.Identities, id)
	return id
}

func TestOnlyRunningHostsThatMissedTheirRenewalAreProblems(t *testing.T) {
	up := hostrecord.Host{Lease: liveLease}
	one := func(lifetime, left time.Duration) func(*world) {
		return func(w *world) { w.managed(lifetime); w.enrolled("a", up, left) }
	}
	run(t, map[string]scenario{
		"just before a renewal":     {stage: one(30*day, 13*day)},
		"the same, with one hour":   {stage: one(time.Hour, 26*time.Minute)},
		"after raising to one year": {stage: one(365*day, 13*day)},
		"overdue":                   {stage: one(30*day, 5*day), ids: "certificate/hosts", has: []string{`"node":"a"`, "until 2026-03-06T12:00:00Z"}},
		"overdue, with one hour":    {stage: one(time.Hour, 11*time.Minute), ids: "certificate/hosts"},
		"several": {
			stage: func(w *world) { one(30*day, day)(w); w.enrolled("b", up, -day) },
			ids:   "certificate/hosts", has: []string{`"nodes":["a","b"]`, "that b reported", `"since":"2026-02-28T12:00:00Z"`},
		},
		"off, revoked or yet to report": {stage: func(w *world) {
			w.managed(30 * day)
			w.enrolled("left", hostrecord.Host{Left: ago(9)}, -day)
			w.enrolled("revoked", up, day).Revoked = 1
			w.enrolled("new", up, 0).NotAfter = 0
		}},
	})
}

func TestARevokedHostIsNotAnUnexplainedLoss(t *testing.T) {
	revoke := func(w *world, name string, joined int) {
		w.enrolled(name, hostrecord.Host{Joined: ago(joined), Lost: ago(1), Services: []string{"web"}}, day).Revoked = ago(2).UnixNano()
	}
	run(t, map[string]scenario{
		"for root": {
			stage: func(w *world) { w.managed(day); revoke(w, "a", 9) },
			ids:   "!host_lost/a", has: []string{"The host a was revoked. It ran web.", "11:58:00Z", "--name a"}, lacks: "is lost",
		},
		"for others": {
			stage: func(w *world) { w.managed(day); revoke(w, "a", 9); w.Enrollment, w.Hosts.Identity = nil, nil },
			ids:   "!host_lost/a", lacks: "host_revoked",
		},
		"it ran again with a password": {stage: func(w *world) { w.managed(day); revoke(w, "a", 1) }, ids: "!host_lost/a", lacks: "host_revoked"},
		"beside a common failure": {
			stage: func(w *world) {
				w.managed(day)
				revoke(w, "z", 9)
				for i := range manyHosts {
					w.host(fmt.Sprint("h", i), hostrecord.Host{Lost: ago(1)})
				}
			},
			ids: "!host_lost/z host_lost/h0+", has: []string{"5 hosts were lost"},
		},
	})
}

func TestProblemsOfTheCA(t *testing.T) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	createdAgo := func(minutes int) enroll.Authority {
		template := &x509.Certificate{NotBefore: ago(minutes + 5), NotAfter: noon.Add(day)}
		der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
		if err != nil {
			t.Fatal(err)
		}
		return enroll.Authority{Client: der}
	}
	rotating := func(phase enroll.Phase, current, other int, lagging ...enroll.Laggard) func(*world) {
		return func(w *world) {
			n := w.managed(day)
			n.Trust.Phase, n.Trust.Current, n.Trust.Other = phase, createdAgo(current), new(createdAgo(other))
			n.Lagging, n.LaggingTotal = lagging, len(lagging)
		}
	}
	run(t, map[string]scenario{
		"a new cluster":          {stage: func(w *world) { w.managed(day) }},
		"a rotation that begins": {stage: rotating(enroll.Trusting, 9999, 9)},
		"one that continues":     {stage: rotating(enroll.Issuing, 9, 9999)},
		"an interrupted one":     {stage: rotating(enroll.Issuing, 11, 9999), ids: "certificate/rotation", has: []string{"interrupted"}},
		"one with laggards": {
			stage: rotating(enroll.Trusting, 9999, 11, enroll.Laggard{User: "member:m2"}, enroll.Laggard{User: "agent:h1"}),
			ids:   "certificate/rotation", has: []string{"2, including member:m2, agent:h1", `"nodes":["h1"]`},
		},
		"no authentication": {stage: func(w *world) { w.managed(day).Unconfined = true }, ids: "certificate/unconfined", has: []string{"auth enable"}},
		"a removed member":  {stage: func(w *world) { w.managed(day).Exposed = []string{"m3"} }, ids: "certificate/exposed", has: []string{"keys: m3."}},
		"a member without keys": {
			stage: func(w *world) { w.managed(day).Failures = map[string]string{"m2": "no\nkeys"} },
			ids:   "certificate/member/m2", has: []string{`"member":"m2"`, "reports: no keys"},
		},
	})
}

func TestAnUnexportedCAIsAdvice(t *testing.T) {
	var w world
	if got := Advice(&w.State); got != nil {
		t.Errorf("without CAs: got %v", got)
	}
	n := w.managed(day)
	if got := Advice(&w.State); len(got) != 1 {
		t.Errorf("before the export: got %v", got)
	}
	n.Trust.Exported = 1
	if Advice(&w.State) != nil {
		t.Error("got advice after the export")
	}
}

func TestOnlyTokensThatAFleetStillNeedsAreProblems(t *testing.T) {
	token := func(id string, age, left time.Duration, used int) *enroll.Grant {
		return &enroll.Grant{
			ID: id, Kind: enroll.Agent, Uses: 100, Used: used,
			Created: noon.Add(-age).UnixNano(), Expires: noon.Add(left).UnixNano(),
		}
	}
	with := func(tokens ...*enroll.Grant) func(*world) { return func(w *world) { w.managed(day).Tokens = tokens } }
	expired, revoked := token("a", 91*day, -day, 5), token("a", 91*day, -day, 5)
	nearlySpent := token("a", day, 90*day, 95)
	revoked.Revoked, nearlySpent.Ephemeral = 1, time.Minute
	const reported = "certificate/token/a"
	run(t, map[string]scenario{
		"young":               {stage: with(token("a", 70*day, 20*day, 5))},
		"expiring":            {stage: with(token("a", 80*day, 10*day, 5)), ids: reported, has: []string{"reinstate"}},
		"expired":             {stage: with(expired), ids: reported},
		"nearly spent":        {stage: with(nearlySpent), ids: reported, has: []string{"Uses left: 5"}},
		"revoked":             {stage: with(revoked)},
		"made for a rollout":  {stage: with(token("a", 2*time.Hour, -time.Hour, 5))},
		"replaced":            {stage: with(expired, token("b", day, 89*day, 1))},
		"an unused successor": {stage: with(expired, token("b", day, 89*day, 0)), ids: reported},
	})
}
