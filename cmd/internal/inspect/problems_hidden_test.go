package inspect

import (
	"encoding/json"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/internal/testutil/slot"
)

func TestRoutesCountTheCriticalProblemsThatTheCallerMayNotSee(t *testing.T) {
	slot.Parallel(t)
	m := startMember(t)
	root, ann := m.enableUsers(registry.Ref{NS: "default", Svc: "web"}.InstanceKey())
	expect := func(caller *member, want int) {
		t.Helper()
		list, o := get[Problems](caller, "problems"), get[overview](caller, "overview")
		if list.HiddenCritical != want || o.Hidden != want {
			t.Errorf("got %d and %d hidden problems, want %d", list.HiddenCritical, o.Hidden, want)
		}
		if want == 0 {
			return
		}
		if text := string(must.Get(json.Marshal([]any{list, o}))); strings.Contains(text, "All is well") ||
			strings.Contains(text, "payroll") {
			t.Errorf("the responses say that all is well, or name the service: %s", text)
		}
	}

	root.commit(instanceWithStatus("payroll", "a", "h1", registry.StatusPassing)...)
	root.commit(instanceWithStatus("payroll", "b", "h2", registry.StatusCritical)...)
	root.awaitProblems("service_degraded/payroll")
	expect(ann, 0) // a warning

	root.commit(instanceWithStatus("payroll", "a", "h1", registry.StatusCritical)...)
	root.awaitProblems("service_down/payroll")
	expect(ann, 1)
	expect(root, 0)

	root.commit(instanceWithStatus("web", "a", "h3", registry.StatusCritical)...)
	ann.awaitProblems("service_down/web")
	expect(ann, 1)
}
