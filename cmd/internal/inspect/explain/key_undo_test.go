package explain

import (
	"testing"
	"time"

	"github.com/musterhq/muster/core/journal"
)

func TestAPauseEndsARunOfDeletions(t *testing.T) {
	start := time.Unix(1e9, 0)
	s := &builder{memory: &Memory{Writes: map[int64]journal.Write{
		10: {Time: start}, 11: {Time: start.Add(time.Hour)}, 9000: {Time: start.Add(time.Hour + time.Second)},
	}}}
	for revs, want := range map[[2]int64]bool{{10, 11}: false, {11, 9000}: true, {5, 10}: true, {20, 9000}: false} {
		if got := s.sameRun(revs[0], revs[1]); got != want {
			t.Errorf("revisions %v: got %t, want %t", revs, got, want)
		}
	}
}
