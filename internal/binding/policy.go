package binding

import (
	"fmt"
	"maps"
	"slices"
	"time"
)

// Policy decides when another cluster replaces the bound one. Except under Any, or after a
// provisional choice, a binding never leaves a cluster that still answers at one of the endpoints.
type Policy int

const (
	// Default adopts a cluster at an endpoint where the bound one was seen at once, and a cluster
	// at any other endpoint after [SuccessorDelay].
	Default Policy = iota
	// Any adopts whichever cluster answers.
	Any
	// Strict first binds to the cluster that most endpoints lead to. It adopts only a restore of
	// the bound cluster at a known endpoint, a cluster at a majority of the known endpoints, or,
	// after the endpoints were changed, a cluster at a majority of all endpoints. A first choice by
	// a minority of the endpoints is provisional: a cluster at a majority replaces it.
	Strict
)

// SuccessorDelay is how long the Default policy waits for the bound cluster to return.
const SuccessorDelay = 30 * time.Second

// restoredRevision separates restores from new bootstraps. A restore takes its revision from the
// clock, which has exceeded this value since April 2026, and a bootstrap starts at 1.
const restoredRevision = 1e12

// Provisional explains [Status.Provisional] to an operator.
const Provisional = "the choice of cluster is provisional: it has answered only at a minority of the endpoints, and a cluster at a majority would replace it"

const replaced = "the earlier cluster was restored or bootstrapped again, and its sessions and watches have ended"

// Succeeds reports whether a Strict binding to bound, last seen at the endpoints in last, would
// adopt the cluster at an endpoint. answers has an entry for each endpoint, which is zero if the
// endpoint did not answer.
func Succeeds(bound Identity, last Endpoints, answers map[string]Answer, endpoint string) bool {
	b := New(Config{Policy: Strict, Origin: func() Origin { return Origin{Identity: bound, Endpoints: last} }})
	s := survey{slices.Collect(maps.Keys(answers)), answers}
	b.mu.Lock()
	defer b.mu.Unlock()
	adopt, _ := b.decideLocked(s, endpoint, answers[endpoint].Identity)
	return adopt
}

// decideLocked reports whether to adopt the cluster that was seen at an endpoint, and why.
func (b *Binding) decideLocked(s survey, endpoint string, seen Identity) (adopt bool, reason string) {
	bound := b.epoch.Load().Identity
	if b.mu.provisional && s.hasMajority(seen) {
		return true, "the earlier choice was provisional, and this cluster answers at a majority of the endpoints"
	}
	known, taken := 0, 0 // known endpoints, and those of them that lead to the other cluster
	for _, e := range s.endpoints {
		a := s.answers[e]
		if a.Known() && !a.Conflicts(bound) && a.Conflicts(seen) {
			return false, fmt.Sprintf("%s still leads to the client's cluster, so the endpoints mix two clusters", e)
		}
		if b.mu.known[e] {
			known++
			if a.proves(seen) {
				taken++
			}
		}
	}
	if b.cfg.Policy == Default {
		if b.mu.missingSince.IsZero() {
			b.mu.missingSince = time.Now()
		}
		if known > 0 && !b.mu.known[endpoint] && time.Since(b.mu.missingSince) < SuccessorDelay {
			return false, fmt.Sprintf("correct the endpoints if they mix two clusters; if the client's cluster is lost, the other replaces it after %v", SuccessorDelay)
		}
		return true, replaced
	}
	// A backup that an earlier release took has no lineage, so only the revision shows its restore.
	restored := bound.History.Known() && bound.History.Lineage == seen.History.Lineage ||
		seen.History.Known() && s.answers[endpoint].Revision > restoredRevision
	switch {
	case restored && taken > 0, 2*taken > known:
		return true, replaced
	case !slices.Equal(b.mu.configured, slices.Sorted(slices.Values(s.endpoints))) && s.hasMajority(seen):
		return true, "the endpoints were changed"
	case known == 0:
		return false, "the client's cluster does not answer, and the other is not at a majority of changed endpoints"
	}
	return false, fmt.Sprintf("the client's cluster does not answer, but the other has taken over only %d of its %d known endpoints", taken, known)
}
