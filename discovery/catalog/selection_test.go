package catalog

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/musterhq/muster/discovery"
)

// fleet returns the records of the service web. Each word describes one instance with these letters:
//
//	p  passing     w  warning     c  critical   d  draining
//	s  silent since revision 10   o  the same, and its lease has expired
//	n  registered at revision 20, and otherwise at revision 1
//	g  started a minute after the others   r  the same, but under an existing key
//	b  a standby   t  has the tag t   l  silent only since revision 30
func fleet(words string) (records []discovery.Record) {
	for k, word := range strings.Fields(words) {
		has := func(letter string) bool { return strings.Contains(word, letter) }
		in := discovery.Instance{NS: "default", Svc: "web", ID: fmt.Sprintf("i%02d", k), Node: fmt.Sprint("h", k), Priority: 10, StartUnixMS: 1}
		r := discovery.Record{Ref: in.Ref(), CreateRev: 1, Health: &discovery.Health{Status: discovery.StatusPassing}}
		if has("w") {
			r.Health.Status = discovery.StatusWarning
		}
		if has("c") {
			r.Health.Status = discovery.StatusCritical
		}
		if has("s") || has("o") {
			r.Suspect, r.SuspectEarly, r.SuspectRev = true, has("s"), 10
		}
		if has("l") {
			r.SuspectRev = 30
		}
		if has("n") {
			r.CreateRev = 20
		}
		if has("g") {
			in.StartUnixMS, r.CreateRev = 60_001, 2
		}
		if has("r") {
			in.StartUnixMS, r.CreateRev = 60_001, 0
		}
		if has("d") {
			in.State = discovery.StateDraining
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

func TestSilentInstancesGetTrafficOnlyWhileTooFewOthersRemain(t *testing.T) {
	for _, c := range []struct {
		name, fleet, want string
		protect           float64
	}{
		{name: "one of many", fleet: "p p p ps", want: "+++-"},
		{name: "half", fleet: "p p ps po", want: "++--"},
		{name: "most", fleet: "p ps ps po", want: "++++"},
		{name: "the only one", fleet: "po", want: "+"},
		{name: "registered while silent", fleet: "psn", want: "+"},
		{name: "replaced", fleet: "po po po po pn pn", want: "----++"},
		{name: "replaced beforehand", fleet: "po po po po pg pg pg", want: "----+++"},
		{name: "returned with a new lease", fleet: "po po po po pr pr", want: "++++++"},
		{name: "a replacement falls silent", fleet: "po po po pg pg pgsl", want: "---++-"},
		{name: "a replacement expires", fleet: "po po po pg pg pgol", want: "---++-"},
		{name: "most replacements fail", fleet: "po po po pn cn cn", want: "---+--"},
		{name: "most replacements are drained", fleet: "po po po pg pgd pgd", want: "---+--"},
		{name: "all replacements are drained", fleet: "po po pgd pgd", want: "++--"},
		{name: "all replacements fail", fleet: "po po cg cg", want: "++--"},
		{name: "all replacements fail under protection", fleet: "po po po cg cg", want: "---++", protect: 0.4},
		{name: "both generations fall silent together", fleet: "po po po pg pg pgo", want: "++++++"},
		{name: "hardly replaced", fleet: "po po po po pn", want: "+++++"},
		{name: "the old primary", fleet: "ps p c c", want: "-+--"},
		{name: "silent and failing", fleet: "cs cs ps", want: "--+"},
		{name: "a standby waits for the expiry", fleet: "ps pb pb", want: "+++"},
		{name: "a standby takes over", fleet: "po pb", want: "-+"},
		{name: "a standby is not needed", fleet: "p po po po pb", want: "+++++"},
		{name: "a silent standby", fleet: "p pbs", want: "+-"},
		{name: "all priorities have expired", fleet: "po pbo", want: "++"},
		{name: "a wrong check after replacements", fleet: "po po pn cn cn pn", want: "--++++", protect: 0.5},
		{name: "a dead host under protection", fleet: "c c c cs", want: "+++-", protect: 0.5},
		{name: "silence does not trip the threshold", fleet: "ps p c c", want: "-+--", protect: 0.4},
		{name: "silence is no failure", fleet: "c ps ps ps", want: "-+++", protect: 0.5},
	} {
		s := FromRecords(20, fleet(c.fleet)).WithPolicy(discovery.Service{NS: "default", Name: "web", ProtectThreshold: c.protect})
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
	for words, want := range map[string]string{"p p p pts": "+", "ps ps ps ps pt pts": "+-"} {
		s := FromRecords(20, fleet(words))
		before := traffic(s.Service("", "web"), everyInstance)
		if got := traffic(s.Route("default", "web", tagged).Whole.Service, tagged); got != want {
			t.Errorf("%s: got %s, want %s", words, got, want)
		}
		if after := traffic(s.Service("", "web"), everyInstance); after != before {
			t.Errorf("%s: the snapshot changed from %s to %s", words, before, after)
		}
	}
}

func TestSilentInstanceKeepsItsWarningWeight(t *testing.T) {
	if got := FromRecords(20, fleet("ws")).Instance("", "web", "i00").Weight(nil); got != 10 {
		t.Errorf("got the weight %d, want 10", got)
	}
}

func TestSilenceCountsAgainstFailoverOnlyOnceLeasesHaveExpired(t *testing.T) {
	for words, want := range map[string]float64{"ps ps": 1, "po po": 0, "p po po po": 0.5, "p p po po": 1, "p p ps po po po": 1, "po po po pn pn": 1, "po po po pg pg pgol": 1, "p c c c": 0.5} {
		if got := capacity(FromRecords(20, fleet(words)).Service("", "web"), 0.5, everyInstance); got != want {
			t.Errorf("%s: the data centre takes %v of the traffic, want %v", words, got, want)
		}
	}
}
