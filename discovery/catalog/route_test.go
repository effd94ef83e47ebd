package catalog

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/registry"
)

// webOf builds the service web with one instance per letter: 'p' is passing, 'c' critical, 'd'
// draining, 's' starting, and 'x' passing but excluded by the filter. A '!' sets a protect
// threshold, and "-" means that the service does not exist.
func webOf(letters string, policy registry.Service) *Snapshot {
	if letters == "-" {
		return NewSnapshot(1)
	}
	var instances []registry.Instance
	for i, l := range strings.Trim(letters, "!?") {
		state := map[rune]registry.State{'d': registry.StateDraining, 's': registry.StateStarting}[l]
		instances = append(instances,
			registry.Instance{NS: "default", Svc: "web", ID: fmt.Sprint(i), State: state, Version: string(l)})
	}
	s := NewSnapshot(1, instances...)
	for i, in := range instances {
		if letters[i] == 'c' {
			s = s.WithHealth(in.Ref(), &registry.Health{Status: registry.StatusCritical})
		}
	}
	policy.NS, policy.Name = "default", "web"
	if strings.Contains(letters, "!") {
		policy.ProtectThreshold = 0.5
	}
	return s.WithPolicy(policy)
}

func TestARouteFollowsTheFailoverPolicy(t *testing.T) {
	for _, c := range []struct {
		below float64
		// Each of us, eu and ap describes one data centre in the format that webOf accepts. A '?'
		// in the text marks that data centre's replica as stale.
		us, eu, ap string
		// The expected result starts with the data centre that Route.Whole selects and its number
		// of serving instances. Each data centre's share of the traffic, from Route.Split, follows.
		want string
	}{
		{0, "pccc", "p", "p", ":1"},
		{0, "", "pp", "p", "eu:2 eu=1 ap=0"},
		{0, "d", "c", "p", "ap:1 ap=1"},
		{0, "c", "c", "", ":0"},
		{0.5, "ppcc", "p", "p", ":2"},
		{0.5, "psss", "p", "p", ":1"},
		{0.5, "pccd", "p", "p", "eu:1 =0.5 eu=0.5 ap=0"},
		{1, "pccc", "pccc", "p", "ap:1 =0.25 eu=0.25 ap=0.5"},
		{1, "pccc", "pccc", "", ":1 =0.5 eu=0.5"},
		{0, "c", "p?", "p", "ap:1 ap=1 eu=0"},
		{0, "c", "p?", "p?", "eu:1 eu=1 ap=0"},
		{0.5, "pccc", "p?", "", ":1"},
		{0, "cc!", "pc!", "", "eu:1 eu=1"},
		{0, "pcc!", "p", "", ":1"},
		{0, "cc!", "c!", "c", ":2"},
		{0, "c", "cc!", "c", "eu:2 eu=1"},
		{0, "c", "c!", "cc!", "eu:1 eu=1"},
		{0, "c", "cc!?", "", ":0"},
		{0, "c", "c!", "p?", "ap:1 ap=1"},
		{0, "c", "pc!?", "p", "ap:1 ap=1 eu=0"},
		{0, "cc!", "p?", "", "eu:1 eu=1"},
		{0, "pcc!", "c", "p?", ":3"},
		{0, "pcd!", "p", "", ":1"},
		{0, "s", "p", "-", "eu:1 eu=1"},
		{0, "c", "-", "p", "ap:1 ap=1"},
		{0.5, "pccc!", "p", "p?", "eu:1 =0.5 eu=0.5 ap=0"},
		{0.5, "c", "pccc", "pc", "ap:1 eu=0.5 ap=0.5"},
		{2, "pc", "p", "", "eu:1 =0.5 eu=0.5"},
		{0, "x", "x", "p", "ap:1 ap=1"},
		{1, "px", "p", "", ":2"},
		{1, "pcxx", "p", "", "eu:1 =0.5 eu=0.5"},
		{0, "x", "x", "c!", "ap:1 ap=1"},
	} {
		links := &linkSet{}
		for dc, letters := range map[string]string{"eu": c.eu, "ap": c.ap} {
			links.all = append(links.all, Link{
				Name: dc, Heard: time.Now(), Stale: strings.Contains(letters, "?"),
				snap: webOf(letters, registry.Service{}),
			})
		}
		s := webOf(c.us, registry.Service{
			Failover: []string{"gone", "us", "eu", "ap"}, FailoverBelow: c.below,
		}).withLinks(links)
		s.dc = "us"
		before := dump(s)
		r := s.Route("", "web", func(i *InstanceView) bool { return i.Instance.Version != "x" })
		if dump(s) != before || r.Split == nil && r.Whole.Share != 1 {
			t.Errorf("%+v: share %v, and the snapshot is now %s", c, r.Whole.Share, dump(s))
		}
		for _, site := range append(r.Split, r.Whole) {
			v, serving, ill := site.Service, 0, false
			for _, i := range v.Instances {
				if i.Serving {
					serving, ill = serving+1, ill || !i.Status.Serving()
				}
			}
			if serving != v.Serving || ill != v.Protected || ill && len(r.Split) > 1 {
				t.Errorf("%+v: %d serve in %q, of %+v", c, serving, site.DC, v)
			}
		}
		got := fmt.Sprint(r.Whole.DC, ":", r.Whole.Service.Serving)
		for _, site := range r.Split {
			got += fmt.Sprint(" ", site.DC, "=", site.Share)
		}
		if got != c.want {
			t.Errorf("%+v: got %q", c, got)
		}
	}
}

func TestTrafficStaysLocalWithoutFailover(t *testing.T) {
	s := webOf("c", registry.Service{})
	s.dc = "us"
	for service, dc := range map[string]string{"web": "", "none": "us"} {
		own, _ := s.In(dc)
		if r := s.Route("", service, nil); own != s || r.Split != nil || r.Whole != (Site{Service: s.Service("", service), Share: 1}) {
			t.Errorf("%s in %q: %+v", service, dc, r)
		}
	}
}

func TestOnlyAUsableWANAddressReplacesTheEndpoints(t *testing.T) {
	const kept = "10.0.0.1:80/"
	for wan, want := range map[string]string{
		"2001:db8::1": "[2001:db8::1]:80/", "gw.example.org": "gw.example.org:80/", "192.0.2.1:8080": "192.0.2.1:8080/",
		"": kept, "0.0.0.0": kept, "no host": kept, "a..b": kept, "192.0.2.300": kept, "192.0.2.1:99999": kept, ":80": kept,
		"fe80::1%eth0": kept, strings.Repeat("a.", 126) + "ab": kept, strings.Repeat("a.", 126) + "a": strings.Repeat("a.", 126) + "a:80/",
	} {
		in := registry.Instance{
			TaggedAddrs: map[string]string{"wan": wan}, Endpoints: []registry.Endpoint{{Addr: "10.0.0.1", Port: 80}},
		}
		useWAN(&in)
		if in.Endpoints[0].String() != want {
			t.Errorf("%q: got %s, want %s", wan, &in.Endpoints[0], want)
		}
	}
}
