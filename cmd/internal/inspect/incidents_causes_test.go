package inspect

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/core/history"
	"github.com/musterhq/muster/internal/diagnosis/problem"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/sdk"
)

// reviewFailures reviews the service pay once for each step. It has the instances a to d, each on
// its own host except that d shares that of a. A step names those that fail; in upper case, they warn.
func (f *incidentFixture) reviewFailures(steps ...string) {
	since := map[string]time.Time{}
	for _, failing := range steps {
		var records []registry.Record
		for _, id := range []string{"a", "b", "c", "d"} {
			r := recordWithStatus("pay", registry.StatusPassing)
			r.Instance.ID, r.Instance.Node = id, "host-"+strings.Replace(id, "d", "a", 1)
			r.Ref = r.Instance.Ref()
			if !strings.Contains(strings.ToLower(failing), id) {
				delete(since, id)
			} else {
				if since[id].IsZero() {
					since[id] = f.now.Add(time.Second)
				}
				r.Health = &registry.Health{
					Status: registry.StatusCritical, Reason: "fault of " + id, SinceUnixMS: since[id].UnixMilli(),
				}
				if !strings.Contains(failing, id) {
					r.Health.Status = registry.StatusWarning
				}
			}
			records = append(records, r)
		}
		f.review(problem.State{}, true, records...)
	}
}

// causes returns the second, cause and count of each incident that a query finds, the oldest first.
// Two members have the same records.
func (f *incidentFixture) causes(q history.Query, start time.Time) string {
	q.Kinds, q.Limit = history.Kinds, 100
	f.log.Sync(0, 0)
	part := f.log.Read(q, f.tracker.observed())
	page, _ := history.Merge(q, []history.Part{part, part})

	var got []string
	for _, e := range slices.Backward(page) {
		_, cause, _ := strings.Cut(e.Detail, "fault of ")
		got = append(got, fmt.Sprintf("%.0fs %.1s x%d", e.Time.Sub(start).Seconds(), cause, e.Count))
	}
	return strings.Join(got, ", ")
}

func TestAnIncidentKeepsItsCause(t *testing.T) {
	for name, test := range map[string]struct {
		steps      []string
		all, hostB string
	}{
		"one failure after another": {[]string{"a", "", "", "b", ""}, "1s a x1, 16s b x1", "16s b x1"},
		"overlapping failures":      {[]string{"a", "ab", "b", ""}, "1s a x1, 6s b x1", "6s b x1"},
		"two on one host":           {[]string{"a", "", "d", ""}, "1s a x1, 11s d x1", ""},
		"another kind of cause":     {[]string{"A", "", "a", ""}, "1s a x1, 11s a x1", ""},
		"a warning that fails":      {[]string{"A", "A", "a", ""}, "1s a x1, 10s a x1", ""},
		"crash loop":                {[]string{"a", "", "a", "", "a", ""}, "1s a x3", ""},
		"two crash loops": {
			[]string{"a", "", "b", "", "a", "", "b", "", "a", ""}, "1s a x3, 11s b x2", "11s b x2",
		},
	} {
		t.Run(name, func(t *testing.T) {
			f := newIncidentFixture(t)
			start := f.now
			f.reviewFailures(test.steps...)

			team := [][2][]byte{}
			for _, p := range []string{payInstances, payHealth} {
				team = append(team, [2][]byte{[]byte(p), []byte(sdk.PrefixEnd(p))})
			}
			for _, q := range []history.Query{{Root: true}, {Readable: team}} {
				if got := f.causes(q, start); got != test.all {
					t.Errorf("root=%v: got %q, want %q", q.Root, got, test.all)
				}
				q.Host = "host-b"
				if got := f.causes(q, start); got != test.hostB {
					t.Errorf("root=%v: got %q for host-b, want %q", q.Root, got, test.hostB)
				}
			}
		})
	}
}

func TestAFailureOfAnotherCheckIsANewIncidentOnlyAfterARecovery(t *testing.T) {
	for steps, want := range map[string]string{
		"x,,y,":   "5s x x1, 15s y x1",
		"x,,x,":   "5s x x2",
		"y,xy,x,": "5s y x1",
	} {
		f := newIncidentFixture(t)
		start, healthy := f.now, recordWithStatus("pay", registry.StatusPassing)
		healthy.Ref.ID, healthy.Instance.ID = "b", "b"
		for failing := range strings.SplitSeq(steps, ",") {
			r := recordWithStatus("pay", registry.StatusPassing)
			r.Health.Checks, r.Health.Reason = map[string]registry.Status{}, "fault of "+failing
			for _, check := range failing {
				r.Health.Status, r.Health.Checks[string(check)] = registry.StatusCritical, registry.StatusCritical
			}
			f.review(problem.State{}, true, r, healthy)
		}
		if got := f.causes(history.Query{Root: true}, start); got != want {
			t.Errorf("%s: got %q, want %q", steps, got, want)
		}
	}
}
