package member

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/musterhq/muster/internal/base/chanutil"
	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/registry/sweep"
)

// A registrar that dies together with its member leaves no stream to break, and has no host record
// that names its lease. Members therefore tell each other which leases belong to directly connected
// registrars, so that whichever of them leads can mark those whose renewals are overdue.

const (
	// These begin the messages, which continue with lease IDs of 8 bytes each.
	sidecarsJoined, sidecarsLeft = "sidecars/1+", "sidecars/1-"
	// repeatSidecars is how often a member lists its registrars again, for members that have restarted.
	repeatSidecars = 10 * time.Second
)

// A sidecarSet holds the leases of the registrars that are, or last were, directly connected to any
// member. It is safe for concurrent use.
type sidecarSet struct {
	changed chan struct{}

	mu     sync.Mutex
	leases map[int64]bool
	news   map[int64]bool // the changes that the other members have not been sent
}

func newSidecarSet() *sidecarSet {
	return &sidecarSet{changed: make(chan struct{}, 1), leases: map[int64]bool{}, news: map[int64]bool{}}
}

// set records what this member has seen of a lease's holder.
func (s *sidecarSet) set(lease int64, direct bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if direct || s.leases[lease] {
		s.news[lease] = direct
		s.setLocked(lease, direct)
	}
}

func (s *sidecarSet) setLocked(lease int64, direct bool) {
	if direct {
		s.leases[lease] = true
	} else {
		delete(s.leases, lease)
	}
	chanutil.Signal(s.changed)
}

// answer records another member's message. It returns nil for a question of another kind.
func (s *sidecarSet) answer(question []byte) []byte {
	for prefix, direct := range map[string]bool{sidecarsJoined: true, sidecarsLeft: false} {
		if leases, ok := parseLeases(prefix, question); ok {
			s.mu.Lock()
			defer s.mu.Unlock()
			for _, id := range leases {
				s.setLocked(id, direct)
			}
			return []byte(prefix)
		}
	}
	return nil
}

// share sends the changes to the other members until ctx ends. own returns this member's registrars.
func (s *sidecarSet) share(ctx context.Context, node sweep.Node, own func() []int64) {
	var repeat <-chan time.Time // nil while the set is empty
	for retry.Sleep(ctx, presenceEvery) {
		select {
		case <-ctx.Done():
		case <-s.changed:
		case <-repeat:
			repeat = nil
			s.forgetEnded(node)
			for _, id := range own() {
				s.set(id, true)
			}
		}

		s.mu.Lock()
		messages := map[bool][]int64{}
		for id, direct := range s.news {
			messages[direct] = append(messages[direct], id)
		}
		clear(s.news)
		if repeat == nil && len(s.leases) > 0 {
			repeat = time.After(repeatSidecars)
		}
		s.mu.Unlock()
		tellMembers(ctx, node, sidecarsJoined, messages[true])
		tellMembers(ctx, node, sidecarsLeft, messages[false])
	}
}

func (s *sidecarSet) forgetEnded(node sweep.Node) {
	v := node.View()
	s.mu.Lock()
	defer s.mu.Unlock()
	maps.DeleteFunc(s.leases, func(id int64, _ bool) bool {
		_, exists := v.Leases.Lookup(id)
		return !exists
	})
}

func tellMembers(ctx context.Context, node sweep.Node, prefix string, leases []int64) {
	ctx, cancel := context.WithTimeout(ctx, maxPause)
	defer cancel()
	var sending sync.WaitGroup
	defer sending.Wait()
	for chunk := range slices.Chunk(leases, maxMarks) {
		message := formatLeases(prefix, chunk)
		for _, other := range node.View().Members {
			if other.ID != node.ID() {
				sending.Go(func() { _, _ = node.Query(ctx, other.ID, message) }) // the list is repeated
			}
		}
	}
}

// SidecarLeases implements [sweep.Sidecars].
func (t *presenceTracker) SidecarLeases() []int64 {
	t.sidecars.mu.Lock()
	defer t.sidecars.mu.Unlock()
	return slices.Collect(maps.Keys(t.sidecars.leases))
}
