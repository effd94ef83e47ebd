package registrar

import (
	"testing"
	"time"

	"github.com/musterhq/muster/discovery"
	"github.com/musterhq/muster/internal/protocol/removal"
)

func TestARebootExcusesOnlyTheProgramsThatEndedWithIt(t *testing.T) {
	before, after := discovery.Ref{ID: "before"}, discovery.Ref{ID: "after"}
	a := &agent{rebooted: true, crashes: map[discovery.Ref]crashReport{before: {inherited: true}, after: {}}}
	for ref, want := range map[discovery.Ref]removal.Cause{before: removal.Deregistered, after: removal.Crashed} {
		if got := a.removalCause(ref, time.Now()); got != want {
			t.Errorf("%s: got the cause %d, want %d", ref.ID, got, want)
		}
	}
}
