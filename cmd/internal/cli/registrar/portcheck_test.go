package registrar

import (
	"net/netip"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/process/sockets"
)

func TestListenersDecideWhetherACommandGetsTraffic(t *testing.T) {
	type step struct {
		second int
		open   []uint16
		want   bool
	}
	for name, steps := range map[string][]step{
		"its ports": {
			{0, nil, false},
			{1, []uint16{9100}, false},
			{2, []uint16{80, 9100}, false},
			{3, []uint16{80, 81, 9100}, true},
			{4, []uint16{81, 9100, 7}, false},
			{999, []uint16{81, 9100}, false},
			{1000, []uint16{80, 81, 9100}, true},
		},
		"no metrics": {{0, []uint16{80, 81}, true}, {1, []uint16{80, 81, 9100}, true}, {2, []uint16{80, 81}, true}},
		"nominal":    {{0, nil, false}, {59, nil, false}, {60, nil, true}, {61, []uint16{80}, true}, {62, nil, false}},
		"translated": {{0, nil, false}, {1, []uint16{7}, true}, {500, []uint16{7}, true}, {501, nil, false}},
		"temporary":  {{0, []uint16{7}, true}, {1, nil, false}, {60, nil, true}},
	} {
		rule := portRule{ports: []uint16{80, 81, 9100}, awaited: []uint16{80, 81}, listened: map[uint16]bool{}}
		for _, s := range steps {
			got := rule.judge(s.open, time.Unix(int64(s.second), 0))
			if got.Status.Serving() != s.want || got.Refused == s.want {
				t.Errorf("%s, at %d s: got %+v, want traffic: %t", name, s.second, got, s.want)
			}
		}
	}
}

func TestWhichListenersAnAddressReaches(t *testing.T) {
	for _, c := range []struct {
		local, listener string
		want            bool
	}{
		{"192.0.2.1", "127.0.0.1", false},
		{"192.0.2.1", "::1", false},
		{"192.0.2.1", "192.0.2.2", false},
		{"2001:db8::1", "0.0.0.0", false},
		{"192.0.2.1", "192.0.2.1", true},
		{"192.0.2.1", "0.0.0.0", true},
		{"192.0.2.1", "::", true},
		{"2001:db8::1", "::", true},
	} {
		if got := reaches(netip.MustParseAddr(c.local), netip.MustParseAddr(c.listener)); got != c.want {
			t.Errorf("%+v: got %t", c, got)
		}
	}
}

func TestACommandsListenerCountsIfTheAddressIsNoNetworkAddressOfItsHost(t *testing.T) {
	for _, host := range []string{"192.0.2.1", "127.0.0.2", "localhost"} {
		var check portCheck
		table := []sockets.Socket{{Addr: netip.MustParseAddrPort("127.0.0.1:80")}}
		check.mu.rule = portRule{ports: []uint16{80}, awaited: []uint16{80}, listened: map[uint16]bool{}}
		check.mu.host, check.mu.network, check.mu.held = host, networkAddrs(t.Context(), host), table
		if got := check.judgeLocked(table); !got.Status.Serving() || got.Output != "port 80 listens" {
			t.Errorf("%s: got %+v", host, got)
		}

		check.mu.held = nil
		if got := check.judgeLocked(nil); got.Status.Serving() || got.Output != "port 80 has closed" {
			t.Errorf("%s: got %+v after the listener closed", host, got)
		}
	}
}

func TestOnlyAnUncheckedTCPPortGetsThePortCheck(t *testing.T) {
	for _, f := range []runFlags{
		{ports: []string{"80"}, checks: []string{"exec:true"}}, {ports: []string{"53/udp"}}, {worker: true},
	} {
		f.name = "web"
		if cfg, err := f.config(); err != nil || f.addPortCheck(&cfg.Services[0]) != nil {
			t.Errorf("%+v: got the port check, or %v", f, err)
		}
	}
}
