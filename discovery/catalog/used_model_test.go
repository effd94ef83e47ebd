package catalog_test

import (
	"encoding/json"
	"fmt"
	"net/netip"
	"regexp"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/linkstate"
	"github.com/musterhq/muster/internal/testutil/modeltest"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/sdk"
)

var (
	usedServices = []catalog.ServiceName{{NS: "default", Name: "web"}, {NS: "default", Name: "web-2"}, {NS: "team", Name: "db"}}
	usedNodes    = []string{"h1", "h2"}
	usedAddrs    = []string{"10.0.0.1", "2001:db8::2", "192.0.2.1"}
	usedAliases  = []string{"a.example", "b.c.example"}
)

// A question is a topic, and a function that describes all that the topic promises about a snapshot
// of the given data centre.
type question struct {
	topic  catalog.Topic
	dc     string
	answer func(*catalog.Snapshot) any
}

// describe leaves out the revisions, which members may disagree about.
func describe(s *catalog.Snapshot, views ...*catalog.InstanceView) (out []any) {
	for _, v := range views {
		i := *v
		i.Rev = 0
		host, known := s.Host(i.Instance.Node)
		out = append(out, fmt.Sprint(i.Instance.DC, i.Instance.Ref()), i, host, known)
	}
	return out
}

func describeService(s *catalog.Snapshot, v *catalog.ServiceView) any {
	if v == nil {
		return nil
	}
	return []any{v.NS, v.Name, v.Policy, v.HasPolicy, v.Serving, v.Protected, describe(s, v.Instances...), describe(s, v.Workers...)}
}

func questions() (all []question) {
	for _, dc := range []string{"", "eu"} {
		for _, n := range usedServices {
			all = append(all, question{catalog.ServiceTopic(n.NS, n.Name), dc, func(s *catalog.Snapshot) any {
				route := s.Route(n.NS, n.Name, func(*catalog.InstanceView) bool { return true })
				return []any{describeService(s, s.Service(n.NS, n.Name)), route.Whole.DC, len(route.Split), route.StaleSince.IsZero(), route.Err != nil}
			}})
		}
		for _, node := range usedNodes {
			all = append(all, question{catalog.NodeTopic(dc, node), dc, func(s *catalog.Snapshot) any {
				host, known := s.Host(node)
				return []any{host, known, describe(s, s.Node(node)...), describe(s, s.NodeWorkers(node)...)}
			}})
		}
		for _, addr := range usedAddrs {
			ip := netip.MustParseAddr(addr)
			all = append(all, question{catalog.AddrTopic(dc, ip), dc, func(s *catalog.Snapshot) any {
				var found []any
				for _, node := range s.HostsAt(ip) {
					if host, known := s.Host(node); known {
						found = append(found, node, host)
					}
				}
				for ref := range s.At(ip).All() {
					found = append(found, describe(s, s.Instance(ref.NS, ref.Svc, ref.ID)))
				}
				return found
			}})
		}
		all = append(all, question{catalog.NamesTopic(dc), dc, func(s *catalog.Snapshot) any {
			return []any{slices.Collect(s.Names("")), slices.Collect(s.Names("team")), fmt.Sprint(s.PortKinds()), s.Named("", "web")}
		}})
		// A malformed topic is always known, so this question is about what belongs to no topic.
		all = append(all, question{catalog.ServiceTopic("", ""), dc, func(s *catalog.Snapshot) any {
			out := []any{s.DC(), s.Namespaces(), s.HasAliasBelow("c.example"), s.HasAliasBelow("example")}
			for _, alias := range usedAliases {
				holder, rev, ok := s.AliasTarget(alias)
				out = append(out, holder, rev, ok)
			}
			for _, l := range s.Links() {
				out = append(out, l.Name, l.Heard.IsZero())
			}
			return out
		}})
	}
	return all
}

func (q question) ask(s *catalog.Snapshot) string {
	s, err := s.In(q.dc)
	if err != nil {
		return "no replica"
	}
	b, err := json.Marshal(q.answer(s))
	return fmt.Sprint(string(b), err)
}

// randomWrite returns a write to the registry of the local or the linked data centre. An empty
// value deletes the key.
func randomWrite(s modeltest.Step) (key, value string) {
	choices := int(s[2])<<8 | int(s[3])
	pick := func(of ...string) string {
		defer func() { choices /= len(of) }()
		return of[choices%len(of)]
	}
	n := usedServices[s[1]%3]
	ref := registry.Ref{NS: n.NS, Svc: n.Name, ID: pick("a", "b", "c")}
	switch op := s[0] % 32; {
	case op < 10:
		key, value = ref.InstanceKey(), fmt.Sprintf(`{"node":%q,"tags":[%q],"tagged_addrs":{%s},"endpoints":%s}`,
			pick(usedNodes...), pick("x", "y"), pick("", "", `"wan":"192.0.2.1:8080"`), pick(`"none"`,
				`[{"name":"http","addr":"10.0.0.1","port":80}]`, `[{"name":"dns","proto":"udp","addr":"2001:db8::2","port":53}]`,
				`[{"addr":"db.example","port":1},{"name":"http","addr":"::ffff:10.0.0.1","port":3}]`))
	case op < 14:
		key, value = ref.HealthKey(), fmt.Sprintf(`{"status":%q}`, pick("PASSING", "WARNING", "CRITICAL", "CRITICAL", "damaged"))
	case op < 16:
		key, value = ref.OverrideKey(), fmt.Sprintf(`{"admin":%q,"weight":%s}`, pick("drain", "maintenance", ""), pick("0", "7"))
	case op < 19:
		key = registry.ServiceKey(ref.NS, ref.Svc)
		value = fmt.Sprintf(`{"protect_threshold":%s,"failover_dcs":["eu"],"aliases":[%q]}`, pick("0", "0.5", "1"), pick(usedAliases...))
	case op < 20:
		key, value = registry.NodeOverrideKey(pick(usedNodes...)), `{"admin":"drain"}`
	case op < 23:
		key = hostrecord.AddressKey(pick(usedNodes...))
		value = string(hostrecord.Encode(hostrecord.Address{Addr: pick(usedAddrs...), Lost: pick("", "lost") != ""}))
	default:
		key, value = linkstate.CursorKey("eu"), string(linkstate.Cursor{Heard: time.Now()}.Encode())
		if s[0]>>5 == 0 {
			return key, ""
		}
		return key, value
	}
	if s[1]>>6 == 0 {
		key = linkstate.Key("eu", key)
	}
	if s[0]>>5 < 2 {
		return key, ""
	}
	return key, value
}

func (h *followedCluster) writeStep(history *modeltest.History, step modeltest.Step) (rev int64) {
	key, value := randomWrite(step)
	history.Logf("write %s %s", key, value)
	op := sdk.OpPut(key, []byte(value))
	if value == "" {
		op = sdk.OpDelete(key)
	}
	r, err := h.writer.Txn(h.t.Context(), sdk.Txn{Then: []sdk.Op{op}})
	must.Do(h.t, err)
	return r.Header.Revision
}

// playUsed applies a history to a member, and compares a follower with a whole copy.
func playUsed(h *followedCluster, history *modeltest.History) error {
	all := questions()
	rev := h.write("key dc/name us", "heard eu 0s")
	whole, err := catalog.Open(h.t.Context(), catalog.Config{Client: h.writer})
	must.Do(h.t, err)
	defer whole.Close()
	whole.FollowLinks()
	h.start()
	old := h.await(rev)
	write := func(step modeltest.Step) {
		rev = h.writeStep(history, step)
	}
	for step, ok := history.Next(); ok; step, ok = history.Next() {
		switch op := step[0] % 32; {
		case op < 24:
			write(step)
		case op < 29:
			topic := all[int(step[1])%len(all)].topic
			history.Logf("require %v", topic)
			h.require(topic)
		case op == 29:
			history.Logf("restart")
			h.start()
			old = h.c.Snapshot()
		case op == 30 && step[1] < 64:
			history.Logf("require all")
			h.require(catalog.AllTopic())
		case op == 30:
			history.Logf("idle")
			catalog.Idle(h.c, time.Hour)
		default:
			history.Logf("disconnected for the next write")
			h.disconnect()
			step[0] = step[0]&^31 | step[1]%23
			write(step)
			h.connect()
			h.pass(2 * time.Second)
		}
		h.await(rev)
		must.Do(h.t, whole.Await(h.t.Context(), rev))
		h.pass(300 * time.Millisecond) // other data centres have a feed of their own
		s := h.c.Snapshot()
		if err := checkUsed(all, old, s, whole.Snapshot(), h.takeChanges()); err != nil {
			return err
		}
		old = s
	}
	return nil
}

func checkUsed(all []question, old, s, whole *catalog.Snapshot, changes []catalog.Change) error {
	if s.Rev() != whole.Rev() || s.Rev() < old.Rev() {
		return fmt.Errorf("the revision went from %d to %d, want %d", old.Rev(), s.Rev(), whole.Rev())
	}
	for _, q := range all {
		if !catalog.Holds(s, q.topic) && q.topic != catalog.ServiceTopic("", "") {
			continue
		}
		if got, want := q.ask(s), q.ask(whole); got != want {
			return fmt.Errorf("%v in %q:\n got %s\nwant %s", q.topic, q.dc, got, want)
		}
	}
	for _, n := range usedServices {
		topic := catalog.ServiceTopic(n.NS, n.Name)
		if !catalog.Holds(s, topic) {
			if s.Service(n.NS, n.Name) != nil {
				return fmt.Errorf("%v is served but not known", n)
			}
			continue
		}
		reported := slices.ContainsFunc(changes, func(ch catalog.Change) bool { return slices.Contains(ch.Services, n) })
		if !catalog.Holds(old, topic) {
			if !reported && s.Partial() {
				return fmt.Errorf("%v became known but was not reported", n)
			}
			continue
		}
		content := func(s *catalog.Snapshot) string {
			b, _ := json.Marshal(describeService(catalog.NewSnapshot(0), s.Service(n.NS, n.Name)))
			return string(b)
		}
		was, is := old.ServiceRev(n.NS, n.Name), s.ServiceRev(n.NS, n.Name)
		if changed := content(old) != content(s); is < was || is > s.Rev() || changed && (is == was || !reported) {
			return fmt.Errorf("%v: changed %t, reported %t, revision from %d to %d", n, changed, reported, was, is)
		}
	}
	return nil
}

func TestFollowedTopicsMatchTheModel(t *testing.T) {
	t.Parallel()
	modeltest.Check(t, modeltest.Size{Steps: 150, Runs: 3}, func(t *testing.T, history *modeltest.History) (err error) {
		synctest.Test(t, func(t *testing.T) { err = playUsed(newFollowedCluster(t), history) })
		return err
	})
}

// timeOfTest matches the times at which retentions begin, which differ between catalogs.
var timeOfTest = regexp.MustCompile(`"RetainedSince":"[^0][^"]*"`)

// playRetention is like playUsed, but also replaces the cluster. The follower has all topics from
// the start, so it must retain the same as the whole copy.
func playRetention(h *followedCluster, history *modeltest.History) error {
	all := questions()
	h.write("key dc/name us")
	client, err := sdk.Open(h.t.Context(), sdk.Config{Endpoints: []string{"a:1"}, Dial: h.network.Dial})
	must.Do(h.t, err)
	defer client.Close()
	whole, err := catalog.Open(h.t.Context(), catalog.Config{Client: client})
	must.Do(h.t, err)
	defer whole.Close()
	whole.FollowLinks()
	all = slices.DeleteFunc(all, func(q question) bool { return q.dc != "" })
	start := func() {
		h.start()
		for _, q := range all {
			h.c.Pin(q.topic)
		}
	}
	start()
	h.pass(time.Second)
	for step, ok := history.Next(); ok; step, ok = history.Next() {
		step[1] |= 0x80 // no writes to other data centres
		old := h.c.Snapshot()
		h.takeChanges()
		switch op := step[0] % 32; {
		case op < 23:
			h.writeStep(history, step)
		case op < 26:
			history.Logf("replace the cluster, after the next write")
			h.bootstrap()
			h.write("key dc/name us")
			step[0] = step[0]&^31 | step[3]%23
			h.writeStep(history, step)
			h.connect()
			h.pass(20 * time.Second)
		case op < 28:
			history.Logf("restart")
			start()
			old = nil
		case op == 28:
			history.Logf("require all")
			h.require(catalog.AllTopic())
		case op == 31 && step[2] < 64:
			history.Logf("wait for the end of the retention")
			h.pass(11 * time.Minute)
		default:
			history.Logf("idle")
			catalog.Idle(h.c, time.Hour)
			h.pass(6 * time.Second)
		}
		h.pass(300 * time.Millisecond)
		if err := checkRetention(all, old, h.c.Snapshot(), whole.Snapshot(), h.takeChanges()); err != nil {
			return err
		}
	}
	return nil
}

// checkRetention compares s with whole, and checks that the changes since old, if any, were
// reported.
func checkRetention(all []question, old, s, whole *catalog.Snapshot, changes []catalog.Change) error {
	for _, q := range all {
		ask := func(s *catalog.Snapshot) string { return timeOfTest.ReplaceAllString(q.ask(s), `"retained"`) }
		if got, want := ask(s), ask(whole); got != want {
			return fmt.Errorf("%v:\n got %s\nwant %s", q.topic, got, want)
		}
		if old != nil && s.Partial() && len(changes) == 0 && ask(old) != ask(s) {
			return fmt.Errorf("%v has changed without a report", q.topic)
		}
	}
	for _, n := range usedServices {
		if old == nil || old.History() != s.History() {
			break
		}
		content := func(s *catalog.Snapshot) string {
			b, _ := json.Marshal(describeService(catalog.NewSnapshot(0), s.Service(n.NS, n.Name)))
			return string(b)
		}
		reported := slices.ContainsFunc(changes, func(ch catalog.Change) bool { return slices.Contains(ch.Services, n) })
		if was, is := old.ServiceRev(n.NS, n.Name), s.ServiceRev(n.NS, n.Name); is < was || is > s.Rev() || content(old) != content(s) && !reported {
			return fmt.Errorf("%v: reported %t, revision from %d to %d", n, reported, was, is)
		}
	}
	return nil
}

func TestFollowedTopicsRetainWhatAWholeCopyDoes(t *testing.T) {
	t.Parallel()
	modeltest.Check(t, modeltest.Size{Steps: 60, Runs: 2}, func(t *testing.T, history *modeltest.History) (err error) {
		synctest.Test(t, func(t *testing.T) { err = playRetention(newFollowedCluster(t), history) })
		return err
	})
}
