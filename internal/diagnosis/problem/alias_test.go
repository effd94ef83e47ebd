package problem

import (
	"testing"

	"github.com/musterhq/muster/internal/registry"
)

func TestFollowingADrainDoesNotPage(t *testing.T) {
	follower := func(w *world) { w.add("web/a", registry.StatusDraining, 30).Instance.FollowsDrain = true }
	run(t, map[string]scenario{
		"alone": {stage: follower, ids: "service_down/web", has: []string{"targets of its alias check"}},
		"beside a stuck shutdown": {stage: func(w *world) {
			follower(w)
			w.add("web/b", registry.StatusDraining, 30)
		}, ids: "!service_down/web"},
		"beside a failure": {stage: func(w *world) {
			follower(w)
			w.add("web/b", registry.StatusCritical, 30)
		}, ids: "!service_down/web"},
	})
}
