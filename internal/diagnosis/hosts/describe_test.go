package hosts

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/base/interval"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/registry"
)

func TestSummaryOfAnyRecordIsSmallAndEncodable(t *testing.T) {
	long := strings.Repeat("é", 1<<18)
	for name, value := range map[string]string{
		"long texts":    fmt.Sprintf(`{"v":1,"addr":%q,"release":%[1]q,"problems":[{"part":%[1]q,"text":%[1]q}]}`, long),
		"many entries":  `{"v":1,"services":[` + strings.Repeat(`"a",`, 1e5) + `"b"],"problems":[` + strings.Repeat(`{},`, 1e5) + `{}]}`,
		"year 10000":    `{"v":1,"started":"9999-12-31T23:00:00-23:00"}`,
		"invalid zone":  `{"v":1,"lost":"2026-01-01T00:00:00+24:00"}`,
		"long bad time": fmt.Sprintf(`{"v":1,"lost":%q}`, long),
	} {
		h, _ := Source{Records: []*Entry[hostrecord.Host]{NewEntry[hostrecord.Host]("a", []byte(value), 1)}, Lease: lookUpLease}.Get("a")
		if b, err := json.Marshal(h.Summarize([]byte(`{"admin":"drain","until_unix":999999999999999}`))); err != nil || len(b) > 8<<10 {
			t.Errorf("%s: %d bytes, %v", name, len(b), err)
		}
	}
}

func TestInstancesShowOnlyReadableHealth(t *testing.T) {
	failing := instance("a", "web", "a", liveLease)
	failing.Health = &registry.Health{Status: registry.StatusCritical, Reason: "refused"}
	s := Source{Registry: catalog.FromRecords(1, []registry.Record{failing}), Lease: lookUpLease}
	for granted, want := range map[string]string{"/": "CRITICAL refused", InstancePrefix: "UNKNOWN "} {
		s.Readable = func(r interval.Range) bool { return strings.HasPrefix(r.Begin(), granted) }
		h, _ := s.Get("a")
		if in := s.Describe(&h)[0]; in.Status+" "+in.Output != want || in.Serving {
			t.Errorf("with a grant for %s: got %+v, want %q", granted, in, want)
		}
	}
}

func TestLastContactIsKnownOnlyWithinTheTTL(t *testing.T) {
	now := time.Unix(1e9, 0)
	for remaining, want := range map[int64]time.Time{15: now, 11: now.Add(-4 * time.Second), 0: {}, 16: {}} {
		if got := LastContact(now, 15, remaining); !got.Equal(want) {
			t.Errorf("with %d s left: got %v, want %v", remaining, got, want)
		}
	}
}
