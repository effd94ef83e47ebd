package registry

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/base/socket"
	"github.com/musterhq/muster/internal/client/localnode"
	"github.com/musterhq/muster/sdk"
)

var errDown = errors.New("store is down")

func TestReachPrefersNonLoopbackAddress(t *testing.T) {
	for name, c := range map[string]struct {
		members []string
		err     error
		want    string // an address or part of the error
	}{
		"a routable client URL":                {[]string{"http://10.0.0.5:2379", "http://10.0.0.5:2380"}, nil, "10.0.0.5"},
		"only a routable peer URL":             {[]string{"http://127.0.0.1:2379", "http://10.0.0.5:2380"}, nil, "10.0.0.5"},
		"all of the cluster is on loopback":    {[]string{"http://127.0.0.1:2379", "http://localhost:2380", "http://[::1]:1", "http://0.0.0.0:1"}, nil, "127.0.0.1"},
		"a name that is on loopback only here": {[]string{"http://here:2379"}, nil, "http://here:2379 resolves to a loopback address"},
		"an unknown host name":                 {[]string{"http://nobody:2379"}, nil, "no route to nobody"},
		"the store is away":                    {nil, errDown, "store is down"},
	} {
		r := Reach{Endpoints: []string{"127.0.0.1:2379"}, Members: func() ([]string, error) { return c.members, c.err }}
		r.Outbound = func(host string) (netip.Addr, error) {
			switch host {
			case "10.0.0.5", "127.0.0.1":
				return netip.MustParseAddr(host), nil
			case "here":
				return netip.MustParseAddr("127.0.1.1"), nil
			}
			return netip.Addr{}, fmt.Errorf("no route to %s", host)
		}
		ip, err := r.Addr()
		got := ip.String()
		if got != c.want && (err == nil || !strings.Contains(err.Error(), c.want)) {
			t.Errorf("%s: %q, %v; want %s", name, got, err, c.want)
		}
		r.Members = func() ([]string, error) { return nil, errDown }
		if again, _ := r.Addr(); again != ip {
			t.Errorf("%s: %q with the store unreachable, %q before", name, again, got)
		}
	}
}

// At first, a new member lists only its peer URL. If that URL is on localhost, Reach must not
// conclude that the whole cluster is on the loopback interface.
func TestReachRetriesUntilClientURLsArePublished(t *testing.T) {
	founder := sdk.Member{PeerURLs: []string{"http://localhost:2380"}}
	if urls, err := Whereabouts([]sdk.Member{founder}); !errors.Is(err, ErrUntold) {
		t.Errorf("got %v, %v", urls, err)
	}
	told := founder
	told.ClientURLs = []string{"http://10.0.0.5:2379"}
	if urls, err := Whereabouts([]sdk.Member{founder, told}); err != nil || !slices.Contains(urls, told.ClientURLs[0]) {
		t.Errorf("got %v, %v", urls, err)
	}
}

func TestHostsOfEndpoints(t *testing.T) {
	for in, want := range map[string]string{"h:1": "h", "http://h:1": "h", "https://[::1]:1": "::1", "unix:///run/x": "127.0.0.1", "unix:/run/x": "127.0.0.1", "[::1]:2379": "::1"} {
		if got := socket.HostOf(in); got != want {
			t.Errorf("%s: got %q", in, got)
		}
	}
}

func TestAProgramOnTheSocketGetsTheAgentsAddressOnlyInItsNetwork(t *testing.T) {
	const own, foreign = "172.17.0.2", "192.0.2.1" // no machine has the latter
	for name, c := range map[string]struct{ agent, member, want string }{
		"the agent's network":             {"127.0.0.1", "10.0.0.5", "127.0.0.1"},
		"a host name":                     {"localhost", "10.0.0.5", "localhost"},
		"a container":                     {foreign, "10.0.0.5", own},
		"a container, and a local member": {foreign, "127.0.0.1", own},
		"an agent without an address":     {"", "10.0.0.5", own},
	} {
		r := Reach{
			Endpoints: []string{"unix://" + localnode.SystemSocket},
			Members:   func() ([]string, error) { return []string{"https://" + c.member + ":2379"}, nil },
			Agent:     func() (localnode.Agent, error) { return localnode.Agent{Node: "h1", Addr: c.agent}, nil },
			Outbound: func(host string) (netip.Addr, error) {
				if host != "127.0.0.1" {
					host = own
				}
				return netip.ParseAddr(host)
			},
		}
		if got, err := r.Host(); got != c.want {
			t.Errorf("%s: got %q, %v; want %s", name, got, err, c.want)
		}
		r.Agent = func() (localnode.Agent, error) { return localnode.Agent{}, errDown }
		if got, err := r.Host(); got != c.want {
			t.Errorf("%s: got %q, %v without the agent; want %s", name, got, err, c.want)
		}
	}
}
