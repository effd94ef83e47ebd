package problem

import (
	"slices"
	"strings"
)

// FindWithOutages is like [Find], but also returns the sorted names of the services that a critical
// problem covers. The problem that covers a service may change while its outage lasts.
func FindWithOutages(s *State) (found []Finding, down []string) {
	e := evaluate(s)
	for name, isDown := range e.down {
		if isDown {
			down = append(down, name)
		}
	}
	slices.Sort(down)
	return e.found, down
}

// Service returns the service that is the subject of f, or "" if its subject is something else.
func (f Finding) Service() string {
	if !strings.HasPrefix(string(f.Kind), "service_") {
		return ""
	}
	return strings.TrimPrefix(f.ID, string(f.Kind)+"/")
}
