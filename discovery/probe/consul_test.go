package probe

import (
	"testing"

	"github.com/musterhq/muster/internal/registry"
)

func TestConsulsRulesForCounting(t *testing.T) {
	statuses := map[rune]registry.Status{
		'P': registry.StatusPassing, 'W': registry.StatusWarning, 'C': registry.StatusCritical,
	}
	for _, c := range []struct {
		rise, warnAfter, fall int
		results, want         string
	}{
		{3, 0, 1, "PPCPWPP", "CCCCCPP"},
		{1, 0, 3, "PWPCCPCCC", "PWPPPPPPC"},
		{1, 2, 4, "CCPCCCCP", "CCPPWWCP"},
	} {
		tracker, got := NewTracker(c.rise, c.fall), ""
		tracker.consul, tracker.warnAfter = true, c.warnAfter
		for _, result := range c.results {
			tracker.Observe(statuses[result])
			got += tracker.Status().String()[:1]
		}
		if got != c.want {
			t.Errorf("%+v: got %s", c, got)
		}
	}
}
