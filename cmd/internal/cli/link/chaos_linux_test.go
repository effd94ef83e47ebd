package link

import (
	"context"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/linkstate"
	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/speed"
	"github.com/musterhq/muster/sdk"
)

var chaos = flag.Bool("chaos", false, "cut, freeze, restore and refound three linked clusters")

const (
	// slowdownGoal is the goal for the p99 of local lookups, relative to a cluster without links.
	slowdownGoal = 1.1
	// In one round, the p99 of two identical clusters can differ by 15 %. While the ratio over all
	// lookups so far would fail, the test therefore adds rounds, up to maxRounds.
	maxRounds = 7
)

func TestThreeLinkedClustersAreCutFrozenRestoredAndRefounded(t *testing.T) {
	if !*chaos {
		t.Skip("make link-chaos")
	}
	if !cluster.Sandbox(t, "-test.v") {
		return
	}

	var linked, unlinked []time.Duration
	var err error
	for i := range maxRounds {
		t.Run(fmt.Sprint("round ", i+1), func(t *testing.T) {
			times := runFaults(t)
			linked = append(linked, times[0]...)
			unlinked = append(unlinked, times[1]...)
		})
		if t.Failed() {
			return
		}

		a, b := p99(linked), p99(unlinked)
		ratio := float64(a) / float64(b)
		t.Logf("p99 of %d local lookups: %v linked, %v unlinked, %.3f × (goal %v)",
			len(linked), a, b, ratio, slowdownGoal)
		if err = speed.CheckRatio(ratio, slowdownGoal); err == nil {
			return
		}
	}
	t.Errorf("links slow down local lookups: %v", err)
}

// runFaults takes three linked clusters through the faults, and checks that each replica then equals
// its source. It returns the durations of local lookups at a linked cluster and at an unlinked one.
func runFaults(t *testing.T) [2][]time.Duration {
	w := newWorld(t)
	us, eu, ap, alone := w.site("us"), w.site("eu"), w.site("ap"), w.site("alone")
	links := [][2]*site{{us, eu}, {us, ap}, {eu, us}, {eu, ap}, {ap, us}, {ap, eu}}
	for _, s := range []*site{us, eu, ap} {
		s.ctl("dc name " + s.name)
	}
	var copiers []*cluster.Daemon
	for _, l := range links {
		copiers = append(copiers, l[0].link(l[1], ""))
	}
	ctx, calm := context.WithCancel(t.Context())
	var busy sync.WaitGroup
	defer busy.Wait()
	defer calm()
	for _, s := range []*site{us, eu, ap, alone} {
		s.write(registration("own", 1, s.wan))
		busy.Go(func() { s.churn(ctx) })
	}
	var times [2][]time.Duration
	busy.Go(func() { times = timeLookups(ctx, us, alone) })
	for _, s := range []*site{eu, ap} {
		s.write(append(registration("web", 1, s.wan), sdk.OpPut("/config/precious", nil)))
	}
	eu.write([]sdk.Op{sdk.OpPut("/config/limit", []byte("old")), sdk.OpPut("/config/primary", []byte("eu"))})
	us.ctl("service set web --failover eu,ap")
	us.answers("web.svc", eu.wan)
	// the test compares these two sites, so give them the same read load
	for _, s := range []*site{us, alone} {
		s.start("dns --listen 127.0.0.1:8601")
		s.start("agent --endpoints 127.0.0.1:2379 --dns-listen 127.0.0.1:8602 --data-dir agent-" + s.name)
	}
	for _, port := range []int{8601, 8602} {
		w.eventually("muster dns and the agent fail over", func() bool {
			return strings.Contains(w.sh("ip netns exec us dig +short -p %d @127.0.0.1 web.svc.muster.internal || true", port), eu.wan)
		})
	}
	eu.ctl("snapshot save eu.db")
	eu.ctl("put /config/limit new")
	us.has("/eu/config/limit", "new")

	t.Log("checking that local writes are held, here and through all of the following faults")
	us.write([]sdk.Op{sdk.OpPut("/eu/config/primary", []byte("us")), sdk.OpPut("/eu/config/local", []byte("us"))})
	w.eventually("dc list names the held keys", func() bool {
		return strings.Contains(us.ctl("dc list"), `holds "/eu/config/local", "/eu/config/primary"`)
	})
	us.ctl("doctor | grep /eu/config/primary")
	w.sh("curl -s %s:2379/metrics | grep '^muster_link_held_keys.* 2$'", us.near)

	t.Log("trap: two copiers")
	standby := us.link(eu, "")
	copiers[0].Pause(t)
	standby.Await(t, time.Minute, "this replicator is active")
	copiers[0].Resume(t)
	copiers[0].Await(t, time.Minute, "to the local cluster failed")

	t.Log("checking that traffic moves away from a dead data centre")
	eu.member.Pause(t)
	if took := us.answers("web.svc", ap.wan); took > 50*time.Second {
		t.Errorf("DNS failed over to ap after %v", took)
	}
	us.answers("web.svc.eu.dc", "EDE: 3")
	t.Log(us.ctl("dc list | grep 'eu, unheard for'"), us.ctl("doctor | grep -A1 'eu is stale'"), w.sh("curl -s %s:2379/metrics | grep ^muster_link_age", us.near))
	eu.member.Resume(t)
	us.answers("web.svc", eu.wan)

	t.Log("checking that deletes are not lost, and that a site works without its peer")
	w.sh("ip link set eu9 down")
	eu.ctl("del --prefix /muster/v1/inst/default/web/")
	w.eventually("the link has given up", func() bool { return us.cursor(eu).Error != "" })
	w.ok(nil, eu.client.Compact(ctx, eu.revision()))
	ap.member.Kill()
	ap.serve()
	ap.answers("web.svc.eu.dc", eu.wan)
	w.sh("ip link set eu9 up")
	us.answers("web.svc.eu.dc", "NXDOMAIN")

	t.Log("checking a source that is restored or empty")
	eu.member.Kill()
	ap.member.Kill()
	w.sh("rm -r eu ap; muster ctl snapshot restore eu.db --data-dir eu")
	eu.serve()
	ap.serve()
	ap.ctl("dc name ap")
	us.answers("web.svc.eu.dc", eu.wan)
	w.eventually("all four copies hold deletes", func() bool { return strings.Count(us.ctl("dc list"), "deletions from the replica are postponed") == 4 })
	ap.ctl(`put /muster/v1/inst/default/new/1 '{"endpoints":[{"addr":"192.0.2.1","port":80}]}'`)
	us.answers("new.svc.ap.dc", "192.0.2.1")
	us.answers("web.svc.ap.dc", ap.wan)
	us.ctl("get /ap/config/precious | grep precious")
	eu.ctl("put /config/restored yes")
	us.has("/eu/config/restored", "yes")
	for key, want := range map[string]string{"limit": "new", "primary": "us", "local": "us"} {
		if got := us.under("/eu/config/")[key]; got != want {
			t.Errorf("the held key %s: got %q, want %q", key, got, want)
		}
	}
	eu.ctl("put /config/primary newest")
	us.has("/eu/config/primary", "newest")

	calm()
	busy.Wait()
	for _, l := range [][2]*site{{us, eu}, {us, ap}, {eu, ap}} {
		l[0].link(l[1], "--accept-source")
	}
	for _, l := range links {
		to, from := l[0], l[1]
		w.eventually(to.name+" has what "+from.name+" has", func() bool {
			return maps.Equal(to.under(linkstate.Key(from.name, registry.Prefix)), from.under(registry.Prefix)) &&
				maps.Equal(to.under("/"+from.name+"/config/"), from.under("/config/"))
		})
	}
	t.Log("all 12 replicas equal their sources")
	return times
}

func (s *site) link(from *site, flags string) *cluster.Daemon {
	return s.start(fmt.Sprintf(`link %s --data-dir link --keys /config/=/%[1]s/config/
		--from https://%s:2379 --from-cacert pki/ca.crt %s`, from.name, from.wan, flags))
}

func (s *site) answers(name, want string) time.Duration {
	s.Helper()
	return s.eventually(s.name+" answers "+name+" with "+want, func() bool { return strings.Contains(s.dig(name), want) })
}

func (s *site) has(key, want string) {
	s.Helper()
	s.eventually(s.name+" has "+key+" = "+want, func() bool { return s.under(key)[""] == want })
}

func (s *site) cursor(from *site) linkstate.Cursor {
	c, _ := linkstate.DecodeCursor([]byte(s.under(linkstate.CursorKey(from.name))[""]))
	return c
}

func (s *site) revision() int64 {
	id, err := linkstate.Identify(s.Context(), s.client)
	s.ok(id, err)
	return id.Revision
}

// The method under returns the keys and values with the given prefix. It strips the prefix from the
// keys and omits the cluster's identity key.
func (s *site) under(prefix string) map[string]string {
	r, err := s.client.Get(s.Context(), prefix, sdk.WithPrefix())
	s.ok(r, err)
	out := map[string]string{}
	for _, kv := range r.KVs {
		if !strings.HasPrefix(kv.Key, linkstate.IdentityPrefix) {
			out[strings.TrimPrefix(kv.Key, prefix)] = string(kv.Value)
		}
	}
	return out
}

// churn adds and removes instances and keys about five times a second. Writes fail while the
// cluster is down.
func (s *site) churn(ctx context.Context) {
	for ctx.Err() == nil {
		n := rand.IntN(50)
		ref, key := registry.Ref{NS: "default", Svc: "job", ID: fmt.Sprint("job-", n)}, fmt.Sprint("/config/", n)
		ops := append(registration("job", n, s.wan), sdk.OpPut(key, []byte(time.Now().String())))
		if rand.IntN(2) == 0 {
			ops = []sdk.Op{sdk.OpDelete(ref.InstanceKey()), sdk.OpDelete(ref.HealthKey()), sdk.OpDelete(key)}
		}
		s.client.Txn(ctx, sdk.Txn{Then: ops})
		<-time.After(rand.N(400 * time.Millisecond))
	}
}

// timeLookups times lookups of a local name at two sites, in random order so that both see the same
// machine load.
func timeLookups(ctx context.Context, a, b *site) (times [2][]time.Duration) {
	client, question := dns.Client{Timeout: 10 * time.Second}, new(dns.Msg).SetQuestion("own.svc.muster.internal.", dns.TypeA)
	for ctx.Err() == nil {
		i := rand.IntN(2)
		s := [...]*site{a, b}[i]
		r, took, err := client.Exchange(question, s.near+":8600")
		if err != nil || len(r.Answer) != 1 && len(times[i]) > 0 {
			s.Errorf("%s doesn't answer its own name: %v %v", s.name, r, err)
			break
		}
		if len(r.Answer) == 1 {
			times[i] = append(times[i], took)
		}
		<-time.After(500 * time.Microsecond)
	}
	return times
}
