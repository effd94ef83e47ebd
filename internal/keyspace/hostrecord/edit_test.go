package hostrecord

import (
	"fmt"
	"strings"
	"testing"
	"time"
)

func TestAFittedRecordStaysSmallWhenItIsStamped(t *testing.T) {
	now := time.Now().UTC().Truncate(time.Second)
	for _, services := range []int{0, 3, 40, 5000} {
		for _, problems := range []int{0, 1, 8} {
			h := Host{Addr: strings.Repeat("a", 253), Release: "v1.2.3", Lease: 1 << 62, Process: "process", Started: now, Joined: now}
			for i := range services {
				h.Services = append(h.Services, fmt.Sprintf("service-%04d.namespace", i))
			}
			for range problems {
				h.Problems = append(h.Problems, Problem{Part: "templates", Text: strings.Repeat("x", 400), Since: now})
			}
			h.Fit()
			h.Stopped = now
			value, err := StampLost(Encode(h), now, now)
			if err != nil || len(value) > MaxSize || len(h.Services)+h.MoreServices != services ||
				(len(h.Services) > 0) != (services > 0) || (len(h.Problems) > 0) != (problems > 0) {
				t.Errorf("%d services, %d problems: %d bytes, %v: %s", services, problems, len(value), err, value)
			}
		}
	}
}

func TestStampLostKeepsUnknownFields(t *testing.T) {
	lost := time.Unix(1000, 0).UTC()
	value, err := StampLost([]byte(`{"v":1,"addr":"10.0.0.1","rack":{"row":4}}`), lost, time.Time{})
	if want := `{"addr":"10.0.0.1","lost":"1970-01-01T00:16:40Z","rack":{"row":4},"v":1}`; err != nil || string(value) != want {
		t.Errorf("got %s, %v; want %s", value, err, want)
	}
	if _, err := StampLost([]byte("["), lost, lost); err == nil {
		t.Error("a malformed record was stamped")
	}
}
