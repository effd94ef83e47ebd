package history

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"
)

func TestJoinedIncidentsKeepTheCauseOfTheirTime(t *testing.T) {
	view := func(from, to int64, severity, host string) Event {
		return Event{
			Time: time.Unix(from, 0), Until: time.Unix(to, 0), ID: "pay", Kind: Incident, Action: "service_down",
			State: Ended, Count: 1, Severity: severity, Hosts: []string{host}, Detail: fmt.Sprint(host, "@", from),
			Cause: host,
		}
	}
	const warning, critical = "warning", "critical"
	for name, test := range map[string]struct {
		first, second Event
		want          string
	}{
		"repetition":           {view(10, 20, warning, "a"), view(50, 60, warning, "a"), "10 a@10"},
		"another host":         {view(10, 20, warning, "a"), view(50, 60, warning, "b"), "10 a@10, 50 b@50"},
		"worse repetition":     {view(10, 20, warning, "a"), view(50, 60, critical, "a"), "10 a@10, 50 a@50"},
		"two members' views":   {view(10, 40, critical, "a"), view(12, 42, critical, "b"), "10 a@10"},
		"milder":               {view(10, 40, critical, "a"), view(38, 60, warning, "a"), "10 a@10, 38 a@38"},
		"worse by a new cause": {view(10, 40, warning, "a"), view(38, 60, critical, "b"), "10 a@10, 38 b@38"},
	} {
		page, _ := Merge(everything(), []Part{{Incidents: []Event{test.second}}, {Incidents: []Event{test.first}}})
		var got []string
		for _, e := range slices.Backward(page) {
			got = append(got, fmt.Sprint(e.Time.Unix(), " ", e.Detail, e.Cause))
		}
		if strings.Join(got, ", ") != test.want {
			t.Errorf("%s: got %q, want %q", name, got, test.want)
		}
	}
}

func TestAChangeOfAnInstanceShowsItsHostOnlyToTheInstancesReaders(t *testing.T) {
	for end, hosts := range map[string]int{"b": 0, "c": 1} {
		e := Event{Kind: Change, Action: "service drain", Key: []byte("a"), Views: []View{{Keys: []string{"b"}}}}
		e.Hosts, e.Services = []string{"h1"}, []string{"pay"}
		q := Query{HidePlacement: true, Readable: [][2][]byte{{[]byte("a"), []byte(end)}}}
		if !q.redact(&e) || len(e.Hosts) != hosts || len(e.Services) != 1 {
			t.Errorf("a reader up to %s got the hosts %q and the services %q", end, e.Hosts, e.Services)
		}
	}
}
