package archive

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/base/moment"
	"github.com/musterhq/muster/internal/identity/historyid"
	"github.com/musterhq/muster/internal/testutil/must"
)

var (
	second   = TimelineName(epoch.Add(time.Second), history, 0)
	restored = TimelineName(epoch.Add(time.Second), historyid.ID{Lineage: 0xa, History: 0xd}, 0)
)

// In these tests, entry n makes revision n at minute n.
func minute(n uint64) time.Time { return epoch.Add(time.Duration(n) * time.Minute) }

func base(timeline string, n uint64) Object {
	return Object{Name: Base{Timeline: timeline, Position: Position{n, int64(n), minute(n).UnixNano()}}.Name()}
}

func log(timeline string, from, to uint64) Object {
	return Object{Name: Segment{Timeline: timeline, First: from, Last: to, Revision: int64(to), Time: minute(to).UnixNano()}.Name()}
}

func verified(timeline string, from, to uint64) Object {
	return Object{Name: Verification{Timeline: timeline, BaseIndex: from, LastIndex: to, Time: minute(to), OK: true}.Name()}
}

func catalog(objects ...Object) *Catalog { return NewCatalog(objects) }

func revision(n int64) moment.Moment { return moment.Moment{Revision: n} }

// moments returns the present and the ends of c's intervals.
func moments(c *Catalog) []moment.Moment {
	list := []moment.Moment{{}}
	for _, in := range c.Intervals() {
		list = append(list, revision(in.From.Revision), revision(in.To.Revision+1), moment.Moment{Time: time.Unix(0, in.To.Time)})
	}
	return list
}

func TestRefusalsNameTheNearestPoints(t *testing.T) {
	outage := catalog(base(first, 10), log(first, 9, 20), base(second, 30), log(second, 30, 40))
	hole := catalog(base(first, 10), log(first, 9, 20), log(first, 26, 30))
	drill := catalog(base(first, 10), log(first, 9, 30), base(restored, 20), log(restored, 20, 40))
	for name, tc := range map[string]struct {
		c        *Catalog
		at       moment.Moment
		timeline string
		err      error
		text     []string
	}{
		"empty":            {c: catalog(log(first, 1, 2)), err: ErrEmpty},
		"early":            {c: outage, at: revision(9), err: ErrTooEarly, text: []string{"revision 10 ("}},
		"late":             {c: outage, at: moment.Moment{Time: minute(40).Add(1)}, err: ErrTooLate, text: []string{"revision 40 (" + moment.Format(minute(40))}},
		"gap":              {c: outage, at: moment.Moment{Time: minute(25)}, err: ErrGap, text: []string{"revision 20 (", "revision 30 (", "not archived"}},
		"other timeline":   {c: outage, at: revision(35), timeline: first, err: ErrTooLate},
		"unknown timeline": {c: outage, timeline: "x", err: ErrNoTimeline},
		"short prefix":     {c: outage, timeline: "2026", err: ErrNoTimeline},
		"behind a hole":    {c: hole, at: revision(28), err: ErrMissing, text: []string{"entries 21 to 25", "revision 20 ("}},
		"newest, hole":     {c: hole, err: ErrMissing, text: []string{"entries 21 to 25", "revision 20 ("}},
		"newest, no base":  {c: catalog(base(first, 10), log(second, 30, 40)), err: ErrGap, text: []string{second, "revision 10 ("}},
		"newest, verified": {c: catalog(base(first, 10), log(first, 9, 20), verified(first, 10, 25)), err: ErrMissing, text: []string{"entries 21 to 25"}},
		"drill":            {c: drill, at: revision(25), err: ErrAmbiguous, text: []string{first, restored, "--timeline"}},
		"newest, drill":    {c: drill, err: ErrAmbiguous},
		"before the drill": {c: drill, at: revision(15)},
		"chosen timeline":  {c: drill, timeline: first},
		"newest, outage":   {c: outage},
		"timelines touch":  {c: catalog(base(first, 10), log(first, 9, 20), base(second, 20)), at: revision(20)},
	} {
		_, err := tc.c.Plan(tc.at, tc.timeline)
		if !errors.Is(err, tc.err) {
			t.Errorf("%s: %v, want %v", name, err, tc.err)
			continue
		}
		for _, text := range tc.text {
			if !strings.Contains(err.Error(), text) {
				t.Errorf("%s: %q lacks %q", name, err, text)
			}
		}
	}
}

func describe(p Plan) string {
	s := fmt.Sprint(p.Base.Index)
	for _, seg := range p.Segments {
		s += fmt.Sprintf(" %d-%d", seg.First, seg.Last)
	}
	return s
}

func TestPlansReadOnlyWhatTheyNeed(t *testing.T) {
	c := catalog(base(first, 10), base(first, 25), log(first, 1, 10), log(first, 11, 20), log(first, 15, 22), log(first, 21, 30), log(first, 31, 40))
	for _, tc := range []struct {
		plan Plan
		want string
	}{
		{must.Have(c.Plan(moment.Moment{}, ""))(t), "25 21-30 31-40"},
		{must.Have(c.Plan(revision(12), ""))(t), "10 11-20 15-22"},
		{must.Have(c.Plan(revision(25), ""))(t), "10 11-20 15-22 21-30"},
		{must.Have(c.Plan(moment.Moment{Time: minute(25)}, ""))(t), "25 21-30"},
		{must.Have(c.PlanRange(revision(12), revision(35), ""))(t), "10 11-20 15-22 21-30 31-40"},
		{must.Have(c.PlanRange(revision(27), moment.Moment{}, ""))(t), "25 21-30 31-40"},
		{c.Timelines[0].Chain(0), "10 11-20 15-22 21-30"},
	} {
		if got := describe(tc.plan); got != tc.want {
			t.Errorf("planned %s, want %s", got, tc.want)
		}
	}
	if _, err := c.PlanRange(revision(5), revision(35), ""); !errors.Is(err, ErrTooEarly) {
		t.Errorf("a range that starts before the archive: %v", err)
	}
}

func TestGapsHaveCauses(t *testing.T) {
	pruned := Object{Name: Pruned{first, 20, 29}.Name()}
	for want, other := range map[Cause][]Object{
		Interrupted: {base(second, 30)},
		NewHistory:  {base(restored, 30)},
		Lost:        {base(first, 30), log(first, 28, 35)},
		Expired:     {base(first, 30), log(first, 28, 35), pruned},
	} {
		c := NewCatalog(append(other, base(first, 10), log(first, 9, 20)))
		if gaps := c.Gaps(); len(gaps) != 1 || gaps[0].Cause != want || gaps[0].Duration() != 10*time.Minute {
			t.Errorf("the gaps are %+v, want one of 10m that is %s", gaps, want)
		}
		if missing := c.Missing(); (len(missing) > 0) != (want == Lost) {
			t.Errorf("%s: missing %v", want, missing)
		}
	}
}

func TestABaseAfterEmptyEntriesIsNoGap(t *testing.T) {
	ahead := Base{Timeline: first, Position: Position{22, 20, minute(20).UnixNano()}}
	c := catalog(base(first, 10), log(first, 9, 20), Object{Name: ahead.Name()})
	if p, err := c.Plan(moment.Moment{}, ""); len(c.Gaps()) > 0 || p.Base != ahead {
		t.Errorf("gaps %v; plan %s, %v", c.Gaps(), describe(p), err)
	}
}

func TestLostBasesAreMissing(t *testing.T) {
	for _, evidence := range []Object{verified(first, 10, 20), {Name: Pruned{first, 0, 9}.Name()}} {
		c := catalog(evidence, log(first, 9, 20), base(first, 20))
		if want := []Missing{{Timeline: first, Base: true, First: 10, Last: 10}}; !slices.Equal(c.Missing(), want) {
			t.Errorf("with %s, missing %v", evidence.Name, c.Missing())
		}
	}
}

func TestARunnerResumesFromTheFurthestSegment(t *testing.T) {
	c := catalog(base(first, 10), log(first, 9, 30), log(first, 12, 20), log(second, 40, 41), log(restored, 50, 60), Object{Name: "README"}, Object{Name: ManifestName})
	var got []string
	for _, timeline := range c.Resumable(history) {
		tip, _ := timeline.Tip()
		got = append(got, fmt.Sprint(tip.Last, timeline.NeedsBase()))
	}
	if want := []string{"41 true", "30 false"}; !slices.Equal(got, want) {
		t.Errorf("the tips are %q, want %q", got, want)
	}
	if !slices.Equal(c.Unknown, []Object{{Name: "README"}}) {
		t.Errorf("unknown objects: %v", c.Unknown)
	}
}

func TestRetention(t *testing.T) {
	chains := []Object{base(first, 10), log(first, 9, 20), log(first, 21, 29), base(first, 30), log(first, 30, 30), log(first, 31, 39), base(first, 40), log(first, 40, 50)}
	for name, tc := range map[string]struct {
		objects []Object
		current string
		cutoff  uint64
		want    []Object
	}{
		"an idle cluster":     {chains[:3], first, 9999, nil},
		"the cutoff's chain":  {chains, first, 35, chains[:3]},
		"the verified chain":  {append(chains[:8:8], verified(first, 10, 29)), first, 9999, []Object{chains[3], chains[5]}},
		"all chains verified": {append(chains[:8:8], verified(first, 10, 50)), first, 9999, chains[:6]},
		"another history":     {append(chains[:8:8], base(restored, 60)), restored, 9999, nil},
		"no base in the next": {append(chains[:3:3], log(second, 60, 70)), second, 9999, nil},
		"a copy's timeline":   {append(chains[:8:8], base(second, 60), verified(second, 60, 60)), second, 9999, chains[:6]},
		"a copy's verified chain": {
			append(chains[:8:8], verified(first, 10, 29), base(second, 60), verified(second, 60, 60)), second, 9999, []Object{chains[3], chains[5]},
		},
		"never had a base":     {[]Object{log(first, 1, 5), base(second, 60)}, second, 6, []Object{log(first, 1, 5)}},
		"may still get a base": {[]Object{log(first, 1, 5), base(second, 60)}, second, 5, nil},
		"old verifications": {
			append(chains[:3:3], verified(first, 10, 20), verified(first, 10, 29)), first, 9999, []Object{verified(first, 10, 20)},
		},
	} {
		got := slices.DeleteFunc(NewCatalog(tc.objects).Prune(tc.current, minute(tc.cutoff)).Delete, func(o Object) bool { return strings.Contains(o.Name, "/pruned/") })
		byName := func(a, b Object) int { return strings.Compare(a.Name, b.Name) }
		if !slices.Equal(slices.SortedFunc(slices.Values(got), byName), slices.SortedFunc(slices.Values(tc.want), byName)) {
			t.Errorf("%s: deletes %v, want %v", name, got, tc.want)
		}
	}
}

// BenchmarkWeek catalogs, plans and prunes seven days of segments that last ten seconds.
func BenchmarkWeek(b *testing.B) {
	var objects []Object
	for i := uint64(1); i <= 7*8640; i++ {
		objects = append(objects, log(first, i, i))
		if i%8640 == 1 {
			objects = append(objects, base(first, i))
		}
	}
	b.ReportAllocs()
	for b.Loop() {
		c := NewCatalog(objects)
		if _, err := c.Plan(revision(30000), ""); err != nil || len(c.Prune(first, minute(30000)).Delete) == 0 {
			b.Fatal(err)
		}
	}
}

func TestAPrunedTimelineHasNotVanished(t *testing.T) {
	late := Object{Name: Verification{Timeline: second, BaseIndex: 10, LastIndex: 20, Time: minute(99), OK: true}.Name()}
	objects := []Object{base(first, 60), log(first, 60, 70), verified(first, 60, 70), log(second, 10, 20), late}
	deleted := catalog(objects...).Prune(first, minute(50)).Delete
	c := catalog(slices.DeleteFunc(objects, func(o Object) bool { return slices.Contains(deleted, o) })...)
	if len(c.Timelines) != 1 || len(c.Missing()) > 0 {
		t.Errorf("%d timelines remain, and %v are missing", len(c.Timelines), c.Missing())
	}
}
