package prereq

import (
	"fmt"
	"runtime"
	"sync"
	"testing"
)

// A recorder notes how a check ends the test.
type recorder struct {
	testing.TB
	outcome, message string
}

func (r *recorder) Skip(args ...any)  { r.end("skip", args) }
func (r *recorder) Fatal(args ...any) { r.end("fail", args) }

func (r *recorder) end(outcome string, args []any) {
	r.outcome, r.message = outcome, fmt.Sprint(args...)
	runtime.Goexit()
}

func TestAMissingPrerequisiteSkipsUnlessAllAreRequired(t *testing.T) {
	t.Setenv("PATH", t.TempDir())
	for _, c := range []struct {
		check          func(testing.TB)
		reason, remedy string
	}{
		{func(tb testing.TB) { Programs(tb, "dig") }, "no dig", "run `make deps`"},
		{func(tb testing.TB) { Installed(tb, "absent/bin/absent") }, "no absent", installEcosystem},
		{func(tb testing.TB) { File(tb, "absent/*") }, "no third-party libraries", installEcosystem},
		{func(tb testing.TB) { requireCommit(tb, "0000000") }, "no Git history", "run `git fetch --unshallow`"},
		{
			func(tb testing.TB) { Loopback(tb, "127.0.0.1"); Loopback(tb, "127.0.0.256") },
			"no second loopback address", "use Linux, whose loopback interface has all of 127.0.0.0/8",
		},
	} {
		for required, want := range map[string]string{"": "skip", "1": "fail"} {
			t.Setenv(RequiredEnv, required)
			r := &recorder{TB: t}
			var running sync.WaitGroup
			running.Go(func() { c.check(r) })
			running.Wait()

			reason, remedy, _ := Parse("    a_test.go:1: " + r.message + "\n")
			if r.outcome != want || reason != c.reason || remedy != c.remedy {
				t.Errorf("got %s with %q, want %s with %q and %q", r.outcome, r.message, want, c.reason, c.remedy)
			}
		}
	}
}
