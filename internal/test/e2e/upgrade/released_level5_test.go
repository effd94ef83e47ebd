package upgrade

import (
	"path/filepath"
	"regexp"

	"github.com/musterhq/muster/internal/test/e2e/harness"
)

// This file records and opens what release 0.6.0 added to the member m1 in secureArchive.

const (
	wholeHistory   = "history -w json --since=2025-01-01T00:00:00Z --until=2100-01-01T00:00:00Z"
	setSampleRole  = "role set reports --read=/reports/"
	setSampleGroup = "host-group set shop --services=pay --local-role=reports"
)

// recordLevel5Samples leaves declared rights, an identity with a granted role, a policy for
// standbys, and a refusal in the history.
func (s *secureSite) recordLevel5Samples() {
	s.admin(setSampleRole)
	s.admin(setSampleGroup)
	s.admin("user grant-role client:admin reports")
	s.admin("service set web --best-priority-only")

	s.start("", "ctl --profile=./admin get /app/a --user=mistyped:secret").Wait(s.T, harness.WaitTimeout)
	s.awaitFile("m1/history/refusal-*")
	s.awaitFile("m1/history/incident-*")
}

func (s *secureSite) openLevel5Samples() {
	for kind, want := range map[string]string{
		"access": "token create", "change": "/app/", "export": "snapshot", "host": "h5",
		"incident": "backup_unverified", "login": "anne", "member": "m2", "refusal": "login refused",
	} {
		// The oldest event's ID shows that the answer has more than the events of this run.
		files := harness.Must[[]string](s.T)(filepath.Glob(filepath.Join(s.dir, "m1", "history", kind+"-*")))
		oldest := regexp.MustCompile(`"id":"[^"]+"`).Find(harness.Read(s.T, files[0]))
		s.admin(wholeHistory+" --kind="+kind, want, string(oldest))
	}

	s.admin(setSampleRole, "unchanged")
	s.admin(setSampleGroup, "unchanged")
	s.admin("role holders reports", "client:admin", "shop")
	s.admin("service show web -w json", `"best_priority_only":true`)
}
