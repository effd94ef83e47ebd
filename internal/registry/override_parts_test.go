package registry_test

import (
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/sdk"
)

// stored describes the override at key as its readers see it, with the hours left on its lease.
func (s *fullStore) stored(key string) string {
	kv, ok := must.Get(s.Get(s.t.Context(), key)).First()
	if !ok {
		return "none"
	}
	o := must.Get(registry.DecodeOverride(registry.Ref{}, kv.Value))
	left := must.Get(s.TimeToLive(s.t.Context(), kv.Lease, false)).Remaining
	if off := time.Until(time.Unix(o.UntilUnix, 0)) - left; off.Abs() > time.Minute {
		s.t.Errorf("%s ends %v after its lease", kv.Value, off)
	}
	return fmt.Sprintf("%s/%d %s %.0fh", o.Admin, o.Weight, o.By, left.Hours())
}

func authors(overrides []registry.Override) (names []string) {
	for _, o := range overrides {
		names = append(names, o.By)
	}
	return names
}

func TestADrainOutlastsTheOverridesOfOtherAuthors(t *testing.T) {
	s, ref := openFullStore(t), webRef("a")
	for _, step := range []struct{ do, want string }{
		{"ann drain 8", "drain/0 ann 8h"},
		{"bob drain 1", "drain/0 ann 8h"},
		{"bob resume", "[bob] [ann] drain/0 ann 8h"},
		{"bob weight 9", "refused drain/0 ann 8h"},
		{"bob weight 2", "drain/5 ann 8h"},
		{"ann resume", "[ann] [bob] /5 bob 2h"},
		{"ann drain 8", "drain/0 ann 8h"},
		{"bob drain 9", "drain/0 bob 9h"},
		{"bob drain 1", "drain/0 ann 8h"},
		{"bob maintenance 2", "maintenance/0 ann 8h"},
		{"ann drain 1", "maintenance/0 bob 2h"},
		{"bob resume", "[bob] [ann] drain/0 ann 1h"},
		{"bob drain 3", "drain/0 bob 3h"},
		{"eve resume", "[ann bob] [] none"},
		{"eve resume", "[] [] none"},
		{"ann drain 8", "drain/0 ann 8h"},
		{"ann weight 9", "/5 ann 9h"},
		{"bob drain 1", "drain/0 bob 1h"},
		{"bob drain 2", "drain/0 bob 2h"},
		{"ann resume", "[] [bob] drain/0 bob 2h"},
		{"ann resume", "[bob] [] none"},
	} {
		var by, what, got string
		var hours time.Duration
		_, _ = fmt.Sscan(step.do, &by, &what, &hours)
		o := registry.Override{Admin: what, By: by}
		if what == "weight" {
			o.Admin, o.Weight = "", 5
		}
		if what == "resume" {
			r := must.Get(registry.EndOverride(t.Context(), s.Client, ref, by, ""))
			got = fmt.Sprintln(authors(r.Ended), authors(r.Remaining))
		} else if _, err := registry.SetOverride(t.Context(), s.Client, ref, o, hours*time.Hour); err != nil {
			got = "refused "
			if !errors.Is(err, registry.ErrDrained) {
				t.Fatal(err)
			}
		}
		if got = strings.ReplaceAll(got, "\n", " ") + s.stored(ref.OverrideKey()); got != step.want {
			t.Fatalf("%s: got %q, want %q", step.do, got, step.want)
		}
	}
}

func TestStoredDrainsSurviveAnotherAuthorsDrainAndResume(t *testing.T) {
	s, key := openFullStore(t), registry.NodeOverrideKey("a")
	in := func(hours time.Duration) int64 { return time.Now().Add(hours * time.Hour).Unix() }
	ann := func(hours time.Duration) string {
		return fmt.Sprintf(`"admin":"drain","until_unix":%d,"by":"ann"`, in(hours))
	}
	for name, c := range map[string]struct {
		value string
		drain bool
	}{
		"a clock that was behind": {ann(-3), true},
		"a clock that was ahead":  {ann(30), true},
		"bob's drain has expired": {
			fmt.Sprintf(`%s,"parts":[{%[1]s},{"admin":"drain","until_unix":%d,"by":"bob"}]`, ann(8), in(-1)), false,
		},
		"beneath a maintenance of 0.9.0": {
			fmt.Sprintf(`"admin":"maintenance","until_unix":%d,"by":"bob","interrupted_drain":{%s}`, in(8), ann(8)),
			false,
		},
	} {
		lease := must.Get(s.Grant(t.Context(), 8*time.Hour))
		must.Get(s.Put(t.Context(), key, []byte("{"+c.value+"}"), sdk.WithLease(lease.ID)))
		if c.drain {
			o := registry.Override{Admin: registry.AdminDrain, By: "bob"}
			must.Get(registry.SetNodeOverride(t.Context(), s.Client, "a", o, time.Hour))
		}
		must.Get(registry.EndNodeOverride(t.Context(), s.Client, "a", "bob", ""))
		if got := s.stored(key); got != "drain/0 ann 8h" {
			t.Errorf("%s: got %s, want ann's drain of 8 h", name, got)
		}
	}
}

func TestConcurrentDrainsAllHold(t *testing.T) {
	s := openFullStore(t)
	var writers sync.WaitGroup
	for i := range 5 {
		writers.Go(func() {
			o := registry.Override{Admin: registry.AdminDrain, By: fmt.Sprint(i)}
			if _, err := registry.SetNodeOverride(t.Context(), s.Client, "a", o, time.Hour); err != nil {
				t.Error(err)
			}
		})
	}
	writers.Wait()
	if r := must.Get(registry.EndNodeOverride(t.Context(), s.Client, "a", "eve", "")); len(r.Ended) != 5 {
		t.Errorf("got %v, want five drains", r)
	}
}

func TestConsulsMaintenanceLeavesAnOperatorsInPlace(t *testing.T) {
	s := openFullStore(t)
	for _, c := range []struct{ admin, by string }{{"drain", "bob"}, {"drain", "ann"}, {"maintenance", "ann"}} {
		o := registry.Override{Admin: c.admin, By: c.by}
		must.Get(registry.SetNodeOverride(t.Context(), s.Client, "a", o, 8*time.Hour))
		must.Get(registry.BeginNodeMaintenance(t.Context(), s.Client, "a", "bob", ""))
		s.expect("a:MAINTENANCE b:PASSING")
		must.Get(registry.EndNodeMaintenance(t.Context(), s.Client, "a", "bob"))
		if got, want := s.stored(registry.NodeOverrideKey("a")), c.admin+"/0 "+c.by+" 8h"; got != want {
			t.Errorf("got %s, want %s", got, want)
		}
		must.Get(registry.EndNodeOverride(t.Context(), s.Client, "a", c.by, ""))
	}
}
