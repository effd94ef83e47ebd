package ctl

import (
	"io"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/testutil/golden"
	"github.com/musterhq/muster/internal/testutil/membertest"
)

func TestServiceListAndShowRevealWarningsAndProtection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client := membertest.Open(t).Client(t)
		golden.Write(t, client, "key dc/name us")
		golden.Write(t, client, "heard eu 0s")
		for dc, prefix := range map[string]string{"": "", "eu": "eu:"} {
			for name, status := range map[string]string{"a": "PASSING", "b": "WARNING", "c": "CRITICAL", "d": "CRITICAL"} {
				golden.Write(t, client, "inst "+prefix+name+"/i 10.0.0.1:80")
				golden.Write(t, client, "health "+prefix+name+"/i "+status)
				if name != "d" {
					golden.Write(t, client, "svc "+prefix+name+` {"protect_threshold":0.5}`)
				}
			}
			golden.Write(t, client, "svc "+prefix+`e {"protect_threshold":0.5}`)
			v := &invocation{client: client, err: io.Discard}
			list, err := v.listServicesIn(t.Context(), dc, "", false)
			if err != nil || len(list.Services) != 5 {
				t.Fatalf("dc %q: %+v, %v", dc, list, err)
			}
			for i, want := range []string{"", "1 warning", "1 critical but kept in traffic", "", ""} {
				line := list.Services[i]
				if got := line.healthNote(); got != want || line.Serving != line.Passing+line.Warning || line.Instances != line.Serving+line.Critical {
					t.Errorf("dc %q: %+v has the note %q, want %q", dc, line, got, want)
				}
				if shown, err := v.showServiceIn(t.Context(), dc, "default", line.Name, false); err != nil || shown.Protected != (line.Name == "c") {
					t.Errorf("dc %q: %+v, %v", dc, shown, err)
				}
			}
		}
	})
}

func TestServicesOfAStaleReplicaAreNotListedAsHealthy(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client := membertest.Open(t).Client(t)
		golden.Write(t, client, "key dc/name us")
		golden.Write(t, client, "inst eu:web/i 10.0.0.1:80")
		v := &invocation{client: client, err: io.Discard}
		for _, c := range [][3]string{{"0s", "healthy", "PASSING"}, {"1m", "silent", "SUSPECT"}} {
			golden.Write(t, client, "heard eu "+c[0])
			list, err := v.listServicesIn(t.Context(), "eu", "", false)
			if err != nil || string(list.Services[0].Verdict) != c[1] || list.Services[0].Serving != 1 {
				t.Errorf("heard %s ago: got %+v, %v, want a serving service that is %s", c[0], list, err, c[1])
			}
			shown, err := v.showServiceIn(t.Context(), "eu", "default", "web", false)
			if err != nil || shown.Instances[0].Status != c[2] {
				t.Errorf("heard %s ago: got %+v, %v, want the status %s", c[0], shown, err, c[2])
			}
		}
	})
}

func TestServiceShowHasVersionsExceptInPlainLines(t *testing.T) {
	r := serviceResult{Instances: []instanceLine{{ID: "a", Record: &registry.Instance{Version: "1.4.2"}}, {ID: "b"}}}
	for _, format := range []string{"simple", "table", "fields", "json"} {
		var out strings.Builder
		err := newText(&out, false).print(format, r)
		if err != nil || strings.Contains(out.String(), "1.4.2") == (format == "simple") {
			t.Errorf("-w %s prints %q, %v", format, &out, err)
		}
	}
	if table := r.aligned(); table.Rows[0][slices.Index(table.Headings, "version")] != "1.4.2" {
		t.Errorf("the columns are %+v", table)
	}
}
