package ctl

import (
	"strings"
	"sync"
	"testing"

	"github.com/musterhq/muster/cmd/internal/inspect"
	"github.com/musterhq/muster/internal/diagnosis/problem"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/testutil/slot"
)

func TestDoctorCountsTheCriticalProblemsThatTheUserMayNotSee(t *testing.T) {
	slot.Parallel(t)
	f := newRegistryFixture(t)
	f.add("payroll", "h1", registry.StatusCritical)
	f.enableUsers()

	var cases sync.WaitGroup // each case waits for scrapeInterval, so they run concurrently
	for args, c := range map[string]struct{ want, absent string }{
		"--user ann:ann doctor":            {"do not let you see: 1.", "payroll"},
		"--user ann:ann doctor --services": {"do not let you see: 1.", "payroll"},
		"--user ann:ann doctor -w json":    {`"hidden_critical":1`, "payroll"},
		"--user ann:ann doctor -w fields":  {`"HiddenCritical" : 1`, "payroll"},
		"--user root:root doctor":          {"payroll", "do not let you see"},
	} {
		cases.Go(func() {
			out, _ := f.run(args, 0)
			if !strings.Contains(out, c.want) || strings.Contains(out, c.absent) || strings.Contains(out, "is well") {
				t.Errorf("%s: want %q without %q:\n%s", args, c.want, c.absent, out)
			}
		})
	}
	cases.Wait()
}

func TestDoctorDoesNotSayThatAllIsWellWhileProblemsMayBeHidden(t *testing.T) {
	warning := []problem.Problem{{Kind: problem.DeadLetters, Severity: problem.Warning}}
	for _, c := range []struct {
		list inspect.Problems
		want string
	}{
		{inspect.Problems{Restricted: true}, "All is well"},
		{inspect.Problems{HiddenCritical: 2}, "Critical problems that your roles do not let you see: 2."},
		{inspect.Problems{HiddenCritical: 2, Problems: warning}, "The cluster itself is working. Problems that " +
			"need attention: 1.\nCritical problems"},
		{inspect.Problems{HiddenCritical: 2, Stale: true}, "The check was incomplete.\nCrit"},
	} {
		d := diagnosis{summary: "All is well"}
		d.addProblems(c.list, nil)
		var out strings.Builder
		if err := newText(&out, false).print("simple", d); err != nil || !strings.HasPrefix(out.String(), c.want) {
			t.Errorf("got %q (%v), want it to begin with %q", &out, err, c.want)
		}
	}
}
