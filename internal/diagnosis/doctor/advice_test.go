package doctor

import (
	"strings"
	"testing"
)

func TestTheRemedyForAnUnstartedMemberNeedsNoLostQuorum(t *testing.T) {
	unstarted := func(name string) fault { return all(down(name), on(name, func(m *Member) { m.Name = "" })) }
	second := all(size(2), unstarted("b"), leaderless("a"))
	copied := func(e *Exam) { e.Strays = []Stray{{Related: true}} }
	managed := on("a", func(m *Member) { m.Certificates = []Certificate{{Managed: true, NotAfter: now.Add(99 * day)}} })

	for name, c := range (rules{
		"with a quorum":           {unstarted("c"), "never_started"},
		"a secure cluster":        {all(unstarted("c"), managed), "never_started_enroll"},
		"the second voter":        {second, "never_started_start"},
		"it would have to enroll": {all(second, managed), "never_started_recover"},
		"another may be cut off":  {all(unstarted("c"), down("b"), leaderless("a")), "never_started_others"},
		"a learner":               {all(size(4), learner("d"), unstarted("d"), down("bc")), "never_started_others"},
		"two clusters":            {all(second, copied), "two_clusters_first"},
	}) {
		e := healthy(3)
		c.fault(e)

		got := ""
		_, troubles := e.Diagnose()
		for _, trouble := range troubles {
			if trouble.Problem.Kind == "trouble.never_started" {
				got = strings.TrimPrefix(trouble.Remedy.Kind, "remedy.")
			}
		}
		if got != c.want {
			t.Errorf("%s: got the remedy %q, want %s", name, got, c.want)
		}
	}
}

func TestALargerVolumeIsAdvisedOnlyIfItLimitsHistory(t *testing.T) {
	auto, small := retains("abc", "auto"), on("bc", func(m *Member) { m.Vitals.VolumeCapacity = 40 << 20 })
	const advice = "small_volume(30 MiB|b and c|2 GiB|40 MiB)"

	for name, c := range (rules{
		"below three quarters":   {stored(2048, 29, 10, auto, small), ""},
		"three quarters":         {stored(2048, 30, 0, auto, small, memory("abc", 0)), advice},
		"no quota":               {stored(0, 30, 0, auto, small, memory("abc", 0), quota("abc", -1)), advice},
		"the quota is the limit": {stored(40, 30, 0, auto, small), ""},
		"history is kept":        {stored(2048, 30, 0, small), ""},
		"an unknown volume":      {stored(2048, 30, 0, auto), ""},
	}) {
		e := healthy(3)
		c.fault(e)

		got := ""
		for _, a := range e.VolumeAdvice() {
			got += brief(a.Problem)
		}
		if got != c.want {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
}
