package catalog

import (
	"testing"
	"time"

	"github.com/musterhq/muster/discovery"
)

func TestReconnectedCatalogGivesOtherHostsTimeToReturn(t *testing.T) {
	leased := func(words string) *Snapshot {
		records := fleet(words)
		for i := range records {
			records[i].Lease = int64(1 + i)
		}
		return FromRecords(5, records)
	}
	web := []ServiceName{{discovery.DefaultNamespace, "web"}}
	for _, c := range []struct{ name, before, after, want, finally string }{
		{"all have expired", "p p", "", "++", ""},
		{"most have expired", "p p p", "p", "+++", "+"},
		{"enough remain", "p p p", "p p", "++", "++"},
		{"the standby waits", "p pb", "po pb", "++", "-+"},
		{"a failure counts at once", "p p", "c c", "--", "--"},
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
		cat.updateReprieve(true, -time.Second)
		cat.publish(Change{Old: cat.Snapshot(), New: leased(c.after), Services: web})
		if got := current(); got != c.want {
			t.Errorf("%s: got %q after reconnecting, want %q", c.name, got, c.want)
		}
		reported = nil
		cat.updateReprieve(false, 0)
		if got := current(); got != c.finally || (c.want != c.finally) != (len(reported) == 1) {
			t.Errorf("%s: got %q and the change %v in the end, want %q", c.name, got, reported, c.finally)
		}
	}
}
