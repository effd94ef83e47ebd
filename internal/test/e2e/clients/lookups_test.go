package clients

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/poll"
	"github.com/musterhq/muster/internal/testutil/prereq"
	"github.com/musterhq/muster/internal/testutil/slot"
)

// A situation is the state of one service, and what a lookup of it must return.
type situation struct {
	// name is also the service's name.
	name string
	// instances are separated by semicolons. Each is a letter, followed by any of priority=N, weight=N,
	// tag=TAG, status=STATUS, ports=NAME:PORT[/udp],… and dc=eu. The default port is http:8080.
	instances string
	// ctl holds commands, separated by semicolons, in which $S is the service's name.
	ctl string
	// prepare runs after ctl, for what the other fields cannot express.
	prepare func(s *lookupSite, service string)
	// tag is the lookup's filter. The Python and Node clients have none, so they are not asked.
	tag string
	// want lists the instances, as "a b:9100". The port 8080 is left out.
	want string
	// fallback, if set, is where the balancer goes when the wanted instances refuse connections.
	fallback string
	// notHTTP skips the balancer's HTTP transport, which chooses the port by the URL's scheme.
	notHTTP bool
}

var situations = []situation{
	{name: "equals", instances: "a; b", want: "a b"},
	{name: "one-fails", instances: "a status=CRITICAL; b", want: "b"},
	{name: "all-fail", instances: "a status=CRITICAL", want: ""},

	{name: "standby", instances: "a priority=20; b", want: "b", fallback: "a"},
	{name: "three-priorities", instances: "a status=CRITICAL; b priority=20; c priority=30", want: "b", fallback: "c"},
	{name: "one-primary-fails", instances: "a status=CRITICAL; b; c priority=20", want: "b", fallback: "c"},
	{name: "drained-primary", instances: "a; b priority=20", ctl: "service drain $S/a", want: "b"},
	{name: "tagged-standby", instances: "a; b priority=20 tag=x; c priority=30 tag=x", tag: "x", want: "b"},
	{name: "best-only", instances: "a; b priority=20", ctl: "service set $S --best-priority-only", want: "a"},
	{
		name: "protected-primary", instances: "a status=CRITICAL; b priority=20",
		ctl: "service set $S --protect-threshold 0.5", want: "b",
	},

	{name: "typo", instances: "a; b; c status=CRITICAL", prepare: mistype("a b"), want: "a b"},
	{name: "typo-on-one", instances: "a; b", prepare: mistype("a"), want: "b"},
	{name: "typo-drained", instances: "a; b", ctl: "service drain $S/a", prepare: mistype("a b"), want: "b"},
	{name: "typo-standby", instances: "a priority=20; b", prepare: mistype("a b"), want: "b", fallback: "a"},
	{name: "typo-tag", instances: "a; b tag=x", prepare: mistype("a b"), tag: "x", want: "b"},
	{name: "typo-stays", instances: "a; b dc=eu status=CRITICAL", ctl: failOverToEU, prepare: mistype("a"), want: "a"},

	{name: "metrics-port", instances: "a ports=admin:9000,grpc:9090,http:8080,metrics:9100; b", want: "a b"},
	{name: "only-port", instances: "a ports=web:8081", want: "a:8081"},
	{name: "both-protocols", instances: "a ports=http:8443/udp,http:8080", want: "a"},
	{name: "database", instances: "a ports=admin:9000,metrics:9100,pg:5432", want: "a:5432", notHTTP: true},
	{name: "rpc", instances: "a ports=api:9000,grpc:9090; b ports=http:80,rpc:8080", want: "a:9090 b", notHTTP: true},
	{name: "dotted-tag", instances: "a tag=v1.2; b", tag: "v1.2", want: "a"},

	{name: "no-policy", instances: "a status=CRITICAL; b dc=eu", want: ""},
	{name: "stays-local", instances: "a; b dc=eu", ctl: failOverToEU, want: "a"},
	{name: "fails-over", instances: "a status=CRITICAL; b dc=eu", ctl: failOverToEU, want: "b"},
	{name: "tag-fails-over", instances: "a; b dc=eu tag=x; c dc=eu", ctl: failOverToEU, tag: "x", want: "b"},
	{name: "local-standby", instances: "a status=CRITICAL; b priority=20; c dc=eu", ctl: failOverToEU, want: "b"},
	{name: "remote-standby", instances: "a dc=eu priority=20; b dc=eu", ctl: failOverToEU, want: "b", fallback: "a"},
}

const failOverToEU = "service set $S --failover eu"

// TestAllLookupsChooseAlike puts each situation to every kind of client, with default settings. They
// differ only in that the balancer also sees standbys, and Consul's API fails over only on request.
func TestAllLookupsChooseAlike(t *testing.T) {
	slot.Parallel(t)
	prereq.Programs(t, "python3", "node")
	site := newLookupSite(t, situations)

	// The readers share one deadline, so that many wrong answers take no longer than one.
	deadline := time.Now().Add(harness.WaitTimeout)
	for _, r := range site.readers() {
		for _, c := range situations {
			want, applies := r.expect(c)
			if !applies {
				continue
			}
			err := poll.Every(max(time.Until(deadline), time.Second), 50*time.Millisecond, func() error {
				addresses, err := r.lookUp(c)
				if err != nil {
					return err
				}
				return compareInstances(addresses, want)
			})
			if err != nil {
				t.Errorf("%s, %s: %v", c.name, r.name, err)
			}
		}
	}
}

func TestAPortNameFindsAStandbyInPythonAndNode(t *testing.T) {
	slot.Parallel(t)
	prereq.Programs(t, "python3", "node")
	c := situation{name: "db", instances: "a; b priority=20 ports=http:8080,ro:5433; c priority=30 ports=ro:5433"}
	site := newLookupSite(t, []situation{c})
	withPort := strings.NewReplacer("lookup(name)", "lookup(name, 'ro')").Replace

	for _, command := range [][]string{
		{"python3", "-B", "-c", withPort(pythonLookups)},
		{"node", "--input-type=module", "-e", withPort(nodeLookups)},
	} {
		err := poll.Every(harness.WaitTimeout, 200*time.Millisecond, func() error {
			addresses, err := site.scriptLookup(command[0], command[1:]...)(c)
			if err != nil {
				return err
			}
			return compareInstances(addresses, "b:5433")
		})
		if err != nil {
			t.Errorf("%s: %v", command[0], err)
		}
	}
}

// A lookupReader is one way to look a service up.
type lookupReader struct {
	name string
	// lookUp returns addresses, as HOST or HOST:PORT.
	lookUp func(situation) ([]string, error)
	expect func(situation) (want string, applies bool)
}

// readers returns the clients in the order of asking. Python and Node are asked once, so they follow
// the others. The last reader makes the balancer avoid instances.
func (s *lookupSite) readers() []lookupReader {
	alike := func(c situation) (string, bool) { return c.want, true }
	overHTTP := func(c situation) (string, bool) { return c.want, !c.notHTTP }
	untagged := func(c situation) (string, bool) { return c.want, c.tag == "" }
	withoutPorts := func(c situation) (string, bool) { return portSuffix.ReplaceAllString(c.want, ""), true }
	localOnly := func(c situation) (string, bool) {
		isRemote := func(want string) bool { return s.remote[c.name+"/"+want[:1]] }
		return strings.Join(slices.DeleteFunc(strings.Fields(c.want), isRemote), " "), true
	}
	fallback := func(c situation) (string, bool) { return c.fallback, c.fallback != "" }

	return []lookupReader{
		{"the member's A records", addressRecordsAt(s.us.DNS), withoutPorts},
		{"the member's SRV records", srvRecordsAt(s.us.DNS), alike},
		{"the member's HTTP API", s.httpLookupAt(s.us.Client), alike},
		{"the agent's A records", addressRecordsAt(s.agent.DNS), withoutPorts},
		{"the agent's SRV records", srvRecordsAt(s.agent.DNS), alike},
		{"the agent's HTTP API", s.httpLookupAt(s.agent.HTTP), alike},
		{"Consul's API with ?failover", s.consulLookup("&failover"), alike},
		{"Consul's API", s.consulLookup(""), localOnly},
		{"a template", s.readTemplate, alike},
		{"balance.Lookup", s.goLookup, alike},
		{"the balancer", func(c situation) ([]string, error) { return s.balance(c, "") }, overHTTP},
		{"Python", s.scriptLookup("python3", "-B", "-c", pythonLookups), untagged},
		{"Node", s.scriptLookup("node", "--input-type=module", "-e", nodeLookups), untagged},
		{"the balancer's fallback", func(c situation) ([]string, error) { return s.balance(c, c.want) }, fallback},
	}
}
