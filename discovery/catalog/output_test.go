package catalog

import (
	"testing"

	"github.com/musterhq/muster/discovery"
)

func TestOutputOnlyIsFalseIfAnythingElseChanges(t *testing.T) {
	web := discovery.Instance{NS: "default", Svc: "web", ID: "a"}
	other, tagged := web, web
	other.ID, tagged.Tags = "b", []string{"v2"}
	failing := func(s *Snapshot, status discovery.Status, reason string) *Snapshot {
		return s.WithHealth(web.Ref(), &discovery.Health{Status: status, Reason: reason})
	}
	old := failing(NewSnapshot(1, web), discovery.StatusCritical, "locked")
	refreshed := failing(old, discovery.StatusCritical, "full")
	for what, next := range map[string]*Snapshot{
		"output":    refreshed,
		"nothing":   old,
		"status":    failing(old, discovery.StatusWarning, "full"),
		"tags":      failing(NewSnapshot(2, tagged), discovery.StatusCritical, "full"),
		"instances": failing(NewSnapshot(2, web, other), discovery.StatusCritical, "full"),
		"policy":    refreshed.WithPolicy(discovery.Service{NS: "default", Name: "web"}),
		"service":   NewSnapshot(2),
	} {
		if got := (Change{Old: old, New: next}).OutputOnly(ServiceName{"default", "web"}); got != (what == "output") {
			t.Errorf("%s changed: got %v", what, got)
		}
	}
}
