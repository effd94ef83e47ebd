package fromconsul

import (
	"cmp"
	"context"
	"fmt"
	"net/url"
	"slices"
	"strings"

	"github.com/musterhq/muster/internal/registry/consulnode"
)

// An instance is an entry of /v1/health/service.
type instance struct {
	Node    node
	Service struct {
		ID, Address string
		Port        int
		Tags        []string
		Meta        map[string]string
		Weights     weights
	}
	Checks []check
}

// instances returns a service's instances, under names for messages.
func (a *api) instances(ctx context.Context, service string) (map[string]instance, error) {
	var list []instance
	err := a.get(ctx, "health/service/"+url.PathEscape(service), &list)

	named := map[string]instance{}
	for _, i := range list {
		named[fmt.Sprintf("%s on %s", i.Service.ID, strings.ToLower(i.Node.Node))] = i
	}
	return named, err
}

func (c check) showsDeadNode() bool { return c.CheckID == consulnode.Serf && c.Status == "critical" }

// isOnDeadNode reports whether the instance's agent is gone. Consul lists such an instance for days, whereas
// Muster removes it.
func (i instance) isOnDeadNode() bool { return slices.ContainsFunc(i.Checks, check.showsDeadNode) }

func (i instance) status() string {
	for _, status := range []string{"critical", "warning"} {
		if slices.ContainsFunc(i.Checks, func(c check) bool { return c.Status == status }) {
			return status
		}
	}
	return "passing"
}

// facts returns what clients use of an instance.
func (i instance) facts(weighted bool) map[string]string {
	s := i.Service
	facts := map[string]string{
		"address": cmp.Or(s.Address, i.Node.Address),
		"port":    fmt.Sprint(s.Port),
		"tags":    fmt.Sprintf("%q", distinct(s.Tags)),
		"status":  i.status(),
	}
	for key, value := range s.Meta {
		facts["meta "+key] = fmt.Sprintf("%q", value)
	}
	for key, value := range i.Node.Meta {
		if !strings.HasPrefix(key, "consul-") { // Consul adds these itself
			facts["node meta "+key] = fmt.Sprintf("%q", value)
		}
	}
	if weighted {
		facts["weight (give each instance one above 1)"] = fmt.Sprint(s.Weights.Passing)
	}
	return facts
}

func compareInstances(service string, theirs, ours map[string]instance) (differences []string) {
	// The default weights differ, which matters only beside other weights.
	weighted := hasMixedWeights(theirs) || hasMixedWeights(ours)

	for _, name := range keysOf(theirs, ours) {
		subject := service + ": " + name
		their, inConsul := theirs[name]
		our, inMuster := ours[name]
		switch {
		case !inMuster && their.isOnDeadNode():
		case !inMuster:
			differences = append(differences, fmt.Sprintf("%s: only in Consul, as %s", subject, their.status()))
		case !inConsul:
			differences = append(differences, fmt.Sprintf("%s: only in Muster, as %s", subject, our.status()))
		default:
			want, got := their.facts(weighted), our.facts(weighted)
			for _, fact := range keysOf(want, got) {
				if want[fact] != got[fact] {
					line := describe(subject+": "+fact, cmp.Or(want[fact], "none"), cmp.Or(got[fact], "none"))
					differences = append(differences, line)
				}
			}
			differences = append(differences, missingChecks(subject, their, our)...)
		}
	}
	return differences
}

func hasMixedWeights(instances map[string]instance) bool {
	seen := map[int]bool{}
	for _, i := range instances {
		seen[i.Service.Weights.Passing] = true
	}
	return len(seen) > 1
}

// missingChecks reports if Muster runs fewer checks of an instance, whose status would then differ later.
// It counts them, because Muster hides credentials in their IDs. Checks without a type are not run.
func missingChecks(subject string, their, our instance) []string {
	running := func(i instance) (ids []string) {
		for _, c := range i.Checks {
			if c.Type != "" && c.Type != "maintenance" {
				ids = append(ids, c.CheckID)
			}
		}
		return ids
	}
	if want, got := running(their), running(our); len(got) < len(want) {
		return []string{describe(subject+": checks", want, got)}
	}
	return nil
}
