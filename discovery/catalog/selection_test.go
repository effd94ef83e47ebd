package catalog

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/kept"
)

// fleet returns the records of the service web. Each word describes one instance with these letters:
//
//	p  passing     w  warning     c  critical   d  draining
//	s  silent      o  silent, and its lease has expired
//	e  an early sign: a timeout, or with c a provisional crash
//	b  a standby   t  has the tag t   l  has a low weight
//	n  registered after the others fell silent   k  kept   r  displaced
func fleet(words string) (records []registry.Record) {
	for k, word := range strings.Fields(words) {
		has := func(letter string) bool { return strings.Contains(word, letter) }
		in := registry.Instance{
			NS: "default", Svc: "web", ID: fmt.Sprintf("i%02d", k),
			Node: fmt.Sprint("h", k), Priority: 10, StartUnixMS: 1,
		}
		r := registry.Record{Ref: in.Ref(), CreateRev: 1, Health: &registry.Health{Status: registry.StatusPassing}}
		if has("w") {
			r.Health.Status = registry.StatusWarning
		}
		if has("c") {
			r.Health.Status = registry.StatusCritical
		}
		if has("s") || has("o") {
			r.Suspect, r.SuspectEarly, r.SuspectRev = true, has("s"), 10
		}
		if has("l") {
			in.Weight = 5
		}
		if has("n") {
			r.CreateRev = 20
		}
		if has("e") {
			r.Health.Provisional = []string{"http"}
		}
		if has("d") {
			in.State = registry.StateDraining
		}
		if has("b") {
			in.Priority = 20
		}
		if has("t") {
			in.Tags = []string{"t"}
		}
		r.Instance = in
		records = append(records, r)
	}
	return records
}

// traffic has a + for each matching instance that gets traffic, and a - for each other.
func traffic(v *ServiceView, match func(*InstanceView) bool) (got string) {
	for _, i := range v.Instances {
		if match(i) {
			got += map[bool]string{true: "+", false: "-"}[i.Serving]
		}
	}
	return got
}

// probedFleet is like fleet, but also has the results of probes: a for accepted, x for unreachable.
func probedFleet(words string, policy registry.Service) *Snapshot {
	policy.NS, policy.Name = "default", "web"
	records := fleet(words)
	b := newBuilder(FromRecords(20, records).WithPolicy(policy))
	for k, word := range strings.Fields(words) {
		for letter, result := range map[string]reach{"a": accepted, "x": unreachable} {
			if strings.Contains(word, letter) {
				b.updateInstance(records[k].Ref, 20, func(i *InstanceView) {
					i.contact.reach, i.contact.kept = result, strings.Contains(word, "k")
					i.contact.displaced = strings.Contains(word, "r")
				})
			}
		}
	}
	return b.publish(20, time.Time{})
}

func TestSilentInstancesGetTrafficOnlyWhileTooFewOthersRemain(t *testing.T) {
	for _, c := range []struct {
		name, fleet, want string
		protect           float64
	}{
		{name: "one of many", fleet: "p p p ps", want: "+++-"},
		{name: "half", fleet: "p p ps po", want: "++--"},
		{name: "half, although they accept", fleet: "p p psa poa", want: "++--"},
		{name: "most agents have crashed", fleet: "p psa psa poa", want: "++++"},
		{name: "most hosts are dead", fleet: "p psx psx pox", want: "+---"},
		{name: "some of each", fleet: "psa psx pox", want: "+--"},
		{name: "most, without probes", fleet: "p ps ps po", want: "+---"},
		{name: "all, behind a firewall", fleet: "psx pox", want: "++"},
		{name: "the only one", fleet: "po", want: "+"},
		{name: "only a canary is confirmed", fleet: "pl psa", want: "++"},
		{name: "replaced", fleet: "pox pox pox pox p p", want: "----++"},
		{name: "a replacement falls silent", fleet: "pox pox pox p p psx", want: "---++-"},
		{name: "most replacements fail", fleet: "pox pox pox p c c", want: "---+--"},
		{name: "most replacements are drained", fleet: "pox pox pox p pd pd", want: "---+--"},
		{name: "all replacements are drained", fleet: "po po pd pd", want: "++--"},
		{name: "all replacements fail", fleet: "po po c c", want: "++--"},
		{name: "all replacements fail under protection", fleet: "pox pox pox ca c", want: "---++", protect: 0.4},
		{name: "protected, without probes", fleet: "p ps ps po", want: "++++", protect: 0.5},
		{name: "protected, behind a firewall", fleet: "px psx psx", want: "+++", protect: 0.5},
		{name: "protected, but dead", fleet: "pa psx psx", want: "+--", protect: 0.5},
		{name: "one hangs", fleet: "p p pe", want: "++-"},
		{name: "all hang", fleet: "pe pe", want: "++"},
		{name: "half hang", fleet: "p p pe pe", want: "++--"},
		{name: "most are slow, without probes", fleet: "p pe pe", want: "+++"},
		{name: "most are slow, behind a firewall", fleet: "p pex pex pex pex", want: "+++++"},
		{name: "most are slow, some behind a firewall", fleet: "pa pea pex", want: "+++", protect: 0.5},
		{name: "slow and silent ones", fleet: "p pe pe ps pes", want: "+++--"},
		{name: "a slow one among silent ones", fleet: "pex psx psx pox", want: "++++"},
		{name: "only the slow one may be probed", fleet: "pea ps ps", want: "+++"},
		{name: "a slow one among dead ones", fleet: "pea psx pox", want: "+--"},
		{name: "slow standbys", fleet: "p pbe pbe", want: "+--"},
		{name: "a primary restarts", fleet: "ce pb", want: "+-"},
		{name: "one of two primaries restarts", fleet: "ce p pb", want: "-+-"},
		{name: "the only one restarts", fleet: "ce", want: "-"},
		{name: "a standby restarts", fleet: "p ceb", want: "+-"},
		{name: "only the standby accepts", fleet: "pox pboa", want: "-+"},
		{name: "an expired primary accepts", fleet: "poa pb", want: "-+"},
		{name: "a standby", fleet: "p pb", want: "+-"},
		{name: "a silent primary", fleet: "psx pb", want: "+-"},
		{name: "a failed primary", fleet: "c pb", want: "-+"},
		{name: "a drained primary", fleet: "pd pb", want: "-+"},
		{name: "a protected primary", fleet: "c pb", want: "-+", protect: 0.5},
		{name: "all priorities fail", fleet: "c cb", want: "+-", protect: 0.5},
		{name: "both agents crash", fleet: "poka pbsa", want: "+-"},
		{name: "all agents crash", fleet: "poa pbsa", want: "+-"},
		{name: "a kept primary is dead", fleet: "pokx pbsa", want: "-+"},
		{name: "a kept primary delays no standby", fleet: "poka pb", want: "-+"},
		{name: "a kept instance is no last resort", fleet: "pokx", want: "-"},
		{name: "the heavier one hangs", fleet: "pl pea", want: "+-"},
		{name: "the old primary", fleet: "ps p c c", want: "-+--"},
		{name: "silent and failing", fleet: "cs cs ps", want: "--+"},
		{name: "a standby waits for the expiry", fleet: "ps pb pb", want: "+--"},
		{name: "a standby takes over", fleet: "po pb", want: "-+"},
		{name: "a standby is not needed", fleet: "p poa poa poa pb", want: "++++-"},
		{name: "a silent standby", fleet: "p pbs", want: "+-"},
		{name: "all priorities have expired", fleet: "po pbo", want: "+-"},
		{name: "a wrong check after replacements", fleet: "po po p c c p", want: "--++++", protect: 0.5},
		{name: "a dead host under protection", fleet: "c c c cs", want: "+++-", protect: 0.5},
		{name: "silence does not trip the threshold", fleet: "ps p c c", want: "-+--", protect: 0.4},
		{name: "silence is no failure", fleet: "c ps ps ps", want: "-+++", protect: 0.5},
	} {
		s := probedFleet(c.fleet, registry.Service{ProtectThreshold: c.protect})
		v := s.Service("", "web")
		if got := traffic(v, everyInstance); got != c.want || v.Serving != strings.Count(c.want, "+") {
			t.Errorf("%s: %s: got %s and %d serving, want %s", c.name, c.fleet, got, v.Serving, c.want)
		}
		for _, i := range v.Instances {
			if s.Node(i.Instance.Node)[0] != i {
				t.Errorf("%s: the node %s has another view of its instance", c.name, i.Instance.Node)
			}
		}
	}
}

func TestInstancesAreSelectedAfterTheFilter(t *testing.T) {
	tagged := func(i *InstanceView) bool { return slices.Contains(i.Instance.Tags, "t") }
	for words, want := range map[string]string{"p p p pts": "+", "ps ps ps ps pt pts": "+-", "p ptb": "+"} {
		s := probedFleet(words, registry.Service{})
		before := traffic(s.Service("", "web"), everyInstance)
		if got := traffic(s.Route("default", "web", tagged).Whole.Service, tagged); got != want {
			t.Errorf("%s: got %s, want %s", words, got, want)
		}
		if after := traffic(s.Service("", "web"), everyInstance); after != before {
			t.Errorf("%s: the snapshot changed from %s to %s", words, before, after)
		}
	}
}

func TestBalancersSeeStandbysUnlessThePolicyForbidsIt(t *testing.T) {
	for _, c := range []struct {
		fleet, want string
		policy      registry.Service
	}{
		{fleet: "p pb cb", want: "++-"},
		{fleet: "ce pb", want: "++"},
		{fleet: "c pb", want: "-+", policy: registry.Service{ProtectThreshold: 0.5}},
		{fleet: "p pb", want: "+-", policy: registry.Service{BestPriorityOnly: true}},
	} {
		route := probedFleet(c.fleet, c.policy).RouteWithStandbys("default", "web", everyInstance)
		if got := traffic(route.Whole.Service, everyInstance); got != c.want {
			t.Errorf("%s with %+v: got %s, want %s", c.fleet, c.policy, got, c.want)
		}
	}
}

func TestSiteWhoseStandbyIsWaitingKeepsItsPrimaryDuringAFailover(t *testing.T) {
	for _, words := range []string{"ce pb", "poa pbsa"} {
		v := probedFleet(words, registry.Service{ProtectThreshold: 0.5}).Service("default", "web")
		route := split([]Site{{Service: v, capacity: 0.5}}, nil, everyInstance)
		if got := traffic(route.Whole.Service, everyInstance); got != "+-" {
			t.Errorf("%s: got %s, want +-", words, got)
		}
	}
}

func TestSilentInstanceKeepsItsWarningWeight(t *testing.T) {
	if got := FromRecords(20, fleet("ws")).Instance("", "web", "i00").Weight(nil); got != 10 {
		t.Errorf("got the weight %d, want 10", got)
	}
}

func TestSilenceCountsAgainstFailoverOnlyOnceLeasesHaveExpired(t *testing.T) {
	for words, want := range map[string]float64{
		"ps ps": 1, "po po": 0, "p po po po": 0.5, "p p po po": 1, "p p ps po po po": 1, "po po po pn pn": 1,
		"po po po po pn": 0.4, "p c c c": 0.5, "ce": 0, "pe": 1,
	} {
		if got := capacity(FromRecords(20, fleet(words)).Service("", "web"), 0.5, everyInstance); got != want {
			t.Errorf("%s: the data centre takes %v of the traffic, want %v", words, got, want)
		}
	}
}

func TestDisplacedInstanceServesOnlyLookupsByItsTag(t *testing.T) {
	isTagged := func(i *InstanceView) bool { return len(i.Instance.Tags) > 0 }
	for words, want := range map[string]string{"okat c": "+- +", "okatr c": "-- +"} {
		v := probedFleet(words, registry.Service{}).Service("default", "web")
		if got := traffic(v, everyInstance) + " " + traffic(v.Select(isTagged), isTagged); got != want {
			t.Errorf("%s: got %q, want %q", words, got, want)
		}
	}

	protected := probedFleet("okatr c", registry.Service{ProtectThreshold: 0.01}).Service("default", "web")
	if got := traffic(protected, everyInstance); got != "-+" {
		t.Errorf("with a protect threshold: got %q", got)
	}
}

func TestReplacementsHideAKeptInstanceFromTheLookupsThatTheyMatch(t *testing.T) {
	old := fleet("p")[0].Instance
	old.Tags, old.Locality.Zone = []string{"primary", "a"}, "z1"
	by := []kept.Replacement{{Tags: []string{"primary", "b"}, Zone: "z2"}, {Tags: []string{"replica", "a"}, Zone: "z1"}}
	for _, displaced := range []bool{false, true} {
		i := viewOfKept(&kept.Record{Instance: old, Displaced: displaced, Replacements: by})
		i.contact.reach = accepted
		v := &ServiceView{probes: &probeLink{kept: []*InstanceView{i}, request: func([]*InstanceView) {}}}
		for lookup, want := range map[string]bool{
			"": !displaced, "primary": false, "a": false, "a z1": false, "primary a": true, "primary z1": true,
		} {
			selected := v.Select(func(i *InstanceView) bool {
				return !slices.ContainsFunc(strings.Fields(lookup), func(label string) bool {
					return label != i.Instance.Locality.Zone && !slices.Contains(i.Instance.Tags, label)
				})
			})
			if got := selected.Serving == 1; got != want {
				t.Errorf("displaced %t, lookup %q: found is %t, want %t", displaced, lookup, got, want)
			}
		}
	}
}
