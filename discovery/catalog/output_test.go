package catalog

import (
	"testing"

	"github.com/musterhq/muster/internal/registry"
)

func TestOutputOnlyIsFalseIfAnythingElseChanges(t *testing.T) {
	web := registry.Instance{NS: "default", Svc: "web", ID: "a"}
	other, tagged := web, web
	other.ID, tagged.Tags = "b", []string{"v2"}
	failing := func(s *Snapshot, status registry.Status, reason string) *Snapshot {
		return s.WithHealth(web.Ref(), &registry.Health{Status: status, Reason: reason})
	}
	old := failing(NewSnapshot(1, web), registry.StatusCritical, "locked")
	refreshed := failing(old, registry.StatusCritical, "full")
	for what, next := range map[string]*Snapshot{
		"output":    refreshed,
		"nothing":   old,
		"status":    failing(old, registry.StatusWarning, "full"),
		"tags":      failing(NewSnapshot(2, tagged), registry.StatusCritical, "full"),
		"instances": failing(NewSnapshot(2, web, other), registry.StatusCritical, "full"),
		"policy":    refreshed.WithPolicy(registry.Service{NS: "default", Name: "web"}),
		"service":   NewSnapshot(2),
	} {
		if got := (Change{Old: old, New: next}).OutputOnly(ServiceName{"default", "web"}); got != (what == "output") {
			t.Errorf("%s changed: got %v", what, got)
		}
	}
}
