package inspect

import (
	"encoding/json"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/cmd/internal/settings"
	"github.com/musterhq/muster/core/history"
	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/base/interval"
	"github.com/musterhq/muster/internal/diagnosis/doctor"
	"github.com/musterhq/muster/internal/diagnosis/hosts"
	"github.com/musterhq/muster/internal/diagnosis/phrase"
	"github.com/musterhq/muster/internal/diagnosis/problem"
	"github.com/musterhq/muster/internal/files/vfs"
	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/linkstate"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/sdk"
)

// An incidentFixture applies the real rules to given states, and records the incidents in a log.
type incidentFixture struct {
	*testing.T
	tracker incidentTracker
	log     *history.Log
	now     time.Time
}

func newIncidentFixture(t *testing.T) *incidentFixture {
	log := history.New(history.DefaultRetention, slog.New(slog.DiscardHandler))
	log.Open(vfs.NewMem(), "/h", history.Bootstrap)
	t.Cleanup(log.Close)
	return &incidentFixture{T: t, log: log, now: time.Now()}
}

type emptyHistory struct{ problem.History }

func (emptyHistory) Written(string) problem.Start { return problem.Start{} }
func (emptyHistory) Deleted(string) problem.Start { return problem.Start{} }
func (emptyHistory) Value(string) []byte          { return nil }

// review lets the member m3 see a state, in which all leases have expired.
func (f *incidentFixture) review(s problem.State, current bool, records ...registry.Record) {
	f.now = f.now.Add(incidentInterval)
	f.log.Add(f.tracker.update(f.newReview(s, current, records...), f.now)...)
}

func (f *incidentFixture) newReview(s problem.State, current bool, records ...registry.Record) *review {
	s.Now, s.Readable = f.now, func(interval.Range) bool { return true }
	s.History = emptyHistory{}
	s.Registry = catalog.FromRecords(1, records)
	s.Unwell, s.Hosts.Registry = new(problem.Index).Unwell(s.Registry), s.Registry
	s.Hosts.Lease = func(int64) (exists, suspect bool) { return false, false }
	return newReview(&s, "m3", current)
}

// expect checks the IDs and states that a reader of the prefixes gets, and returns the events as
// JSON.
func (f *incidentFixture) expect(want string, prefixes ...string) string {
	f.Helper()
	q := history.Query{Kinds: history.Kinds, Limit: 100}
	for _, p := range prefixes {
		q.Readable = append(q.Readable, [2][]byte{[]byte(p), []byte(sdk.PrefixEnd(p))})
	}
	f.log.Sync(0, 0)
	page, _ := history.Merge(q, []history.Part{f.log.Read(q, f.tracker.observed())})

	var got []string
	for _, e := range page {
		got = append(got, e.ID+" "+string(e.State))
	}
	slices.Sort(got)
	if strings.Join(got, ", ") != want {
		f.Errorf("a reader of %q got %q, want %q", prefixes, got, want)
	}
	return string(must.Get(json.Marshal(page)))
}

const (
	payInstances = keyspace.Instances + "default/pay/"
	payHealth    = keyspace.Health + "default/pay/"
)

func recordWithStatus(svc string, status registry.Status) registry.Record {
	in := registry.Instance{NS: "default", Svc: svc, ID: "a", Node: "host-of-" + svc}
	health := &registry.Health{Status: status, Reason: "no database"}
	return registry.Record{Ref: in.Ref(), Lease: 1, Instance: in, Health: health}
}

// stateWithLostHost returns a state in which cart and pay have vanished with their host.
func stateWithLostHost() (s problem.State) {
	host := hostrecord.Encode(hostrecord.Host{Lease: 1, Services: []string{"cart", "pay"}})
	s.Hosts.Records = append(s.Hosts.Records, hosts.NewEntry[hostrecord.Host]("h1", host, 1))
	for _, name := range []string{"default/cart", "default/pay"} {
		value := hostrecord.Encode(hostrecord.Vanished{Since: time.Now(), Instance: "a", Node: "h1"})
		s.Vanished = append(s.Vanished, hosts.NewEntry[hostrecord.Vanished](name, value, 1))
	}
	return s
}

func stateWithTrouble(name string, args ...any) problem.State {
	trouble := doctor.Trouble{Problem: phrase.New("trouble."+name, args...)}
	return problem.State{Troubles: []problem.Trouble{{Trouble: trouble}}}
}

func TestTeamSeesOnlyTheCausesThatItMayRead(t *testing.T) {
	f := newIncidentFixture(t)
	f.review(problem.State{}, true, recordWithStatus("pay", registry.StatusCritical))
	f.review(problem.State{}, true, recordWithStatus("pay", registry.StatusPassing))
	f.tracker.byID = nil // only the files remain

	if got := f.expect("service_down/pay ended", payInstances, payHealth); !strings.Contains(got, "no database") {
		t.Errorf("a reader of the health got %s", got)
	}
	if got := f.expect("service_down/pay ended", payInstances); strings.Contains(got, "no database") {
		t.Errorf("a reader of the instances got %s", got)
	}
	f.expect("", payHealth, payInstances+"a", keyspace.Instances+"default/cart/")
}

func TestTeamSeesItsShareOfALostHost(t *testing.T) {
	f := newIncidentFixture(t)
	f.review(stateWithLostHost(), true)
	f.expect("host_lost/h1 ongoing", keyspace.Root)
	if got := f.expect("service_vanished/pay ongoing", payInstances); strings.Contains(got, "cart") {
		t.Errorf("the team got %s", got)
	}

	f.review(stateWithLostHost(), true, recordWithStatus("pay", registry.StatusPassing))
	f.expect("service_vanished/cart ongoing, service_vanished/pay ended", keyspace.Registry)
}

func TestOperatorSeesIncidentsOfHostsAndTheCluster(t *testing.T) {
	readable := func(purpose string) []string {
		r := must.Get(settings.Purpose{For: purpose}.Expand("role"))
		return slices.Concat(r.Read, r.Write)
	}
	f := newIncidentFixture(t)
	state := stateWithLostHost()
	state.Troubles = stateWithTrouble("suspects", "count", 2).Troubles
	state.Links = []linkstate.Copy{{DC: "eu"}, {DC: "us", To: "/config/"}}
	f.review(state, true)

	const outages = "service_vanished/cart ongoing, service_vanished/pay ongoing"
	f.expect("cluster/suspects ongoing, host_lost/h1 ongoing, link_stale/eu ongoing, "+outages, readable("operator")...)
	f.expect(outages, readable("metrics")...)
}

func TestTeamSeesItsShareOfAMassExpiry(t *testing.T) {
	f := newIncidentFixture(t)
	cart, pay := recordWithStatus("cart", registry.StatusPassing), recordWithStatus("pay", registry.StatusPassing)
	cart.Suspect, pay.Suspect = true, true
	f.review(stateWithTrouble("suspects", "count", 2), true, cart, pay)
	f.expect("cluster/suspects ongoing", keyspace.Root)
	if got := f.expect("service_down/pay ongoing", payInstances); strings.Contains(got, "cart") {
		t.Errorf("the team got %s", got)
	}
}

func TestIncidentOutlastsAChangeOfItsKind(t *testing.T) {
	f := newIncidentFixture(t)
	cart := recordWithStatus("cart", registry.StatusPassing)
	f.review(problem.State{}, true, cart, recordWithStatus("pay", registry.StatusCritical))
	f.review(stateWithLostHost(), true, cart)
	f.expect("host_lost/h1 ongoing, service_down/pay ongoing", keyspace.Root)

	f.review(problem.State{Vanished: stateWithLostHost().Vanished}, true, cart)
	f.expect("host_lost/h1 ended, service_down/pay ongoing, service_vanished/pay ongoing", keyspace.Root)

	f.review(problem.State{}, true, cart, recordWithStatus("pay", registry.StatusPassing))
	f.expect("host_lost/h1 ended, service_down/pay ended, service_vanished/pay ended", keyspace.Root)
}
