package server

import (
	"testing"
	"time"
)

func TestPeriodicCompactionKeepsAtLeastThePeriod(t *testing.T) {
	c := &compactor{keep: Retention{Period: time.Hour}}
	if c.interval() != 6*time.Minute {
		t.Errorf("the check interval is %v", c.interval())
	}
	start := time.Unix(0, 0)
	var got []int64
	for i := range 15 {
		target := c.nextTarget(start.Add(time.Duration(i)*c.interval()), int64(100+i))
		got = append(got, target)
		c.compacted = max(c.compacted, target)
	}
	for i, target := range got {
		want := int64(0)
		if i >= 10 {
			want = int64(100 + i - 10)
		}
		if target != want {
			t.Errorf("check %d compacts to %d, want %d", i, target, want)
		}
	}
	c.reset()
	if target := c.nextTarget(start.Add(24*time.Hour), 1000); target != 0 {
		t.Errorf("a new leader compacts to %d at once", target)
	}
}

func TestCompactionByRevisionKeepsTheLastOnes(t *testing.T) {
	c := &compactor{keep: Retention{Revisions: 100}}
	for _, step := range []struct{ rev, want int64 }{{1, 0}, {100, 0}, {101, 0}, {102, 2}, {102, 0}, {500, 400}} {
		got := c.nextTarget(time.Time{}, step.rev)
		if got != step.want {
			t.Errorf("at revision %d: compact to %d, want %d", step.rev, got, step.want)
		}
		c.compacted = max(c.compacted, got)
	}
}
