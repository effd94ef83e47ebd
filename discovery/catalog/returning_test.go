package catalog

import (
	"testing"
	"time"

	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/kept"
)

func TestReconnectedCatalogGivesOtherHostsTimeToReturn(t *testing.T) {
	leased := func(words string) *Snapshot {
		records := fleet(words)
		for i := range records {
			records[i].Lease = int64(1 + i)
		}
		return FromRecords(5, records)
	}
	web := []ServiceName{{registry.DefaultNamespace, "web"}}
	for _, c := range []struct {
		name, before, after, want, finally string
		late                               bool // the change follows the outage
	}{
		{name: "all have expired", before: "p p", after: "", want: "++", finally: ""},
		{name: "the standby waits", before: "p pb", after: "po pb", want: "+-", finally: "-+"},
		{name: "a primary that is gone may have been retired", before: "pb p", after: "pb", want: "+", finally: "+"},
		{name: "an instance without traffic does not return", before: "c", after: "", want: "", finally: ""},
		{name: "a failure counts at once", before: "p p", after: "c c", want: "--", finally: "--"},
		{name: "so does a later removal", before: "p", after: "", want: "", finally: "", late: true},
	} {
		var reported []ServiceName
		cat := newCatalog(Config{OnChange: func(ch Change) { reported = ch.Services }})
		current := func() string {
			if v := cat.Snapshot().Service("", "web"); v != nil {
				return traffic(v, everyInstance)
			}
			return ""
		}
		cat.publish(Change{New: leased(c.before), Services: web})
		r := gracePeriod{since: time.Now(), caughtUp: time.Now().Add(time.Hour)}
		if c.late {
			r.caughtUp = r.since.Add(-time.Second)
		}
		cat.setGracePeriod(r)
		cat.publish(Change{Old: cat.Snapshot(), New: leased(c.after), Services: web})
		if got := current(); got != c.want {
			t.Errorf("%s: got %q after reconnecting, want %q", c.name, got, c.want)
		}
		reported = nil
		cat.setGracePeriod(gracePeriod{})
		if got := current(); got != c.finally || (c.want != c.finally) != (len(reported) == 1) {
			t.Errorf("%s: got %q and the change %v in the end, want %q", c.name, got, reported, c.finally)
		}
	}
}

func TestReconnectedCatalogWaitsForAKeptPrimary(t *testing.T) {
	records := fleet("pb p")
	records[1].Lease = 1
	before, after := FromRecords(5, records).Service("", "web"), FromRecords(6, records[:1]).Service("", "web")
	v := gracePeriod{since: time.Now()}.spare(before, after, []*kept.Record{{Instance: records[1].Instance}})
	if v == nil || traffic(v, everyInstance) != "-+" {
		t.Errorf("got %+v, want traffic for the primary only", v)
	}
}
