package registrar

import (
	"net/netip"
	"testing"
	"time"

	"github.com/musterhq/muster/cmd/internal/support/procinfo"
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
		"no metrics": {{0, []uint16{80, 81}, true}},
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

func TestACommandsListenerCountsAtAnyAddress(t *testing.T) {
	const hint = ", so connections to the registered address need a proxy or address translation"
	for _, c := range []struct {
		host, listener string
		isLocal        bool
		want           string
	}{
		{"192.0.2.1", "127.0.0.1:80", true, "the command listens on 127.0.0.1:80" + hint},
		{"192.0.2.1", "[::1]:80", true, "the command listens on [::1]:80" + hint},
		{"2001:db8::1", "0.0.0.0:80", true, "the command listens on 0.0.0.0:80" + hint},
		{"192.0.2.1", "[::]:80", true, "port 80 listens"},
		{"192.0.2.1", "192.0.2.2:80", true, "port 80 listens"},
		{"192.0.2.1", "127.0.0.1:80", false, "port 80 listens"},
		{"127.0.0.2", "127.0.0.1:80", true, "port 80 listens"},
		{"h1.example", "127.0.0.1:80", true, "port 80 listens"},
	} {
		var check portCheck
		table := []sockets.Socket{{Addr: netip.MustParseAddrPort(c.listener)}}
		check.mu.rule = portRule{ports: []uint16{80}, awaited: []uint16{80}, listened: map[uint16]bool{}}
		check.mu.host, check.mu.isLocal, check.mu.held = c.host, c.isLocal, table
		if got := check.judgeLocked(table); !got.Status.Serving() || got.Output != c.want {
			t.Errorf("%+v: got %+v", c, got)
		}

		check.mu.held = nil
		if got := check.judgeLocked(nil); got.Status.Serving() || got.Output != "port 80 has closed" {
			t.Errorf("%+v: got %+v after the listener closed", c, got)
		}
	}
}

func TestACommandThatOnlySleepsIsListedSooner(t *testing.T) {
	wrapper := []procinfo.Process{{ID: 10, Name: "sleep"}, {ID: 9, Name: "sh"}}
	if isSleep(wrapper) || !isSleep(wrapper[:1]) || isSleep(nil) {
		t.Error("a script that pauses must not count as sleep, and sleep itself must")
	}

	rule := portRule{ports: []uint16{80}, awaited: []uint16{80}, listened: map[uint16]bool{}, sleeps: true}
	for _, second := range []int64{0, 19, 20} {
		if got := rule.judge(nil, time.Unix(second, 0)); got.Status.Serving() != (second == 20) {
			t.Errorf("at %d s: got %+v", second, got)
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
