package binding

import (
	"fmt"
	"slices"
	"time"
)

// Policy decides when another cluster replaces the bound one. A binding never leaves a cluster that
// still responds at one of the endpoints, unless the policy is [Any] or the choice was provisional.
type Policy int

const (
	// Default adopts another cluster immediately if it appears at an endpoint where the bound
	// cluster was seen. At any other endpoint, it adopts the cluster after [SuccessorDelay].
	Default Policy = iota
	// Any adopts whichever cluster answers.
	Any
	// Strict first binds to the cluster that most endpoints lead to. If those endpoints are a
	// minority of all endpoints, the choice is provisional, and a cluster that answers at a
	// majority of the endpoints replaces it. Otherwise Strict adopts only:
	//
	//   - a restored copy of the bound cluster that answers at a known endpoint;
	//   - a cluster that answers at a majority of the known endpoints;
	//   - a cluster that answers at a majority of all endpoints, after the endpoint list has
	//     changed.
	Strict
)

// SuccessorDelay is how long the Default policy waits for the bound cluster to return.
const SuccessorDelay = 30 * time.Second

// restoredRevision is the revision above which a cluster counts as restored rather than newly
// bootstrapped. A restore derives its revision from the clock, and any restore since April 2026
// gets a higher revision than this. A new cluster starts at revision 1.
const restoredRevision = 1e12

// Provisional explains [Status.Provisional] to an operator.
const Provisional = "the choice of cluster is provisional: only a minority of the endpoints have confirmed it, and the client will switch if a majority report another cluster"

const replaced = "the earlier cluster was restored or bootstrapped again, and its sessions and watches have ended"

// Succeeds reports whether a Strict binding would replace the bound cluster with the cluster at the
// given endpoint. The argument "last" says where the bound cluster was last seen.
func (s Survey) Succeeds(bound Identity, last Endpoints, endpoint string) bool {
	b := New(Config{Policy: Strict, Origin: func() Origin { return Origin{Identity: bound, Endpoints: last} }})
	b.mu.Lock()
	defer b.mu.Unlock()
	adopt, _ := b.decideLocked(s, endpoint, s.answers[endpoint].Identity)
	return adopt
}

// decideLocked reports whether to adopt the cluster that was seen at an endpoint, and why.
func (b *Binding) decideLocked(s Survey, endpoint string, seen Identity) (adopt bool, reason string) {
	bound := b.epoch.Load().Identity
	if b.mu.provisional && s.HasMajority(seen) {
		return true, "the earlier choice was provisional, and this cluster answers at a majority of the endpoints"
	}
	// Count the known endpoints, and how many of them now lead to the new cluster.
	known, taken := 0, 0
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
			return false, fmt.Sprintf("correct the endpoints if they mix two clusters; if the client's cluster stays unreachable, the client switches to the other cluster after %v", SuccessorDelay)
		}
		return true, replaced
	}
	// Backups made by earlier releases have no lineage. A cluster restored from such a backup can
	// be recognized only by its mark or its high revision.
	related := bound.History.Lineage == seen.History.Lineage || bound.Mark != "" && bound.Mark == seen.Mark
	restored := seen.History.Known() && (bound.History.Known() && related || s.answers[endpoint].Revision > restoredRevision)
	switch {
	case restored && taken > 0, 2*taken > known:
		return true, replaced
	case !slices.Equal(b.mu.configured, slices.Sorted(slices.Values(s.endpoints))) && s.HasMajority(seen):
		return true, "the endpoints were changed"
	case known == 0:
		return false, "the client's cluster does not answer, and switching to the other cluster requires a changed endpoint list in which a majority lead to that cluster"
	}
	return false, fmt.Sprintf("the client's cluster does not answer, but the other cluster has taken over only %d of the %d known endpoints", taken, known)
}
