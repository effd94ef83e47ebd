package docker

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/moby/moby/api/types/container"
	"github.com/moby/moby/client"

	"github.com/musterhq/muster/discovery"
	"github.com/musterhq/muster/internal/base/retry"
)

// eventLag is how long to wait for the events that explain an exit. The cause of a removal cannot
// be corrected afterwards.
const eventLag = 500 * time.Millisecond

// examineExit collects the evidence about a container that does not run. It returns nil if the
// container cannot have registered instances.
func (s *Source) examineExit(ctx context.Context, id string, in *container.InspectResponse) *exit {
	s.mu.Lock()
	c, seen := s.mu.running[id]
	synced, death := s.mu.synced, s.mu.histories[id].death
	s.mu.Unlock()

	if !seen && !synced {
		c = s.cfg.describeExited(orFromEvent(in, death), s.reg.Config().Node.Name)
	}
	if len(c.services) == 0 {
		return nil
	}
	e := &exit{container: c, unseen: !seen}
	if state := in.State; state != nil {
		e.code, e.oomKilled, e.restarting = state.ExitCode, state.OOMKilled, state.Restarting
		e.at, _ = time.Parse(time.RFC3339Nano, state.FinishedAt) // on error, the time stays unknown
		if started, _ := time.Parse(time.RFC3339Nano, state.StartedAt); started.After(c.started) {
			e.container.started, e.container.draining = started, false
		}
	}

	s.mu.Lock()
	h, now := s.mu.histories[id], time.Now()
	suspect, reported := e.isCrash(h, now), e.complete(h, now).reported
	unexplained := !reported && (in.State == nil || h.interrupted)
	// Podman also calls a container stopped by a user after a signal that it has survived.
	signalled := h.signals[""].After(e.container.started)
	s.mu.Unlock()

	if (suspect || (!seen && e.code != 0)) && !signalled {
		e.excused = s.isStoppedByUser(ctx, id)
	}
	if seen && !e.excused && (suspect || unexplained) {
		if evident := reported && (e.oomKilled || e.restarting); !evident {
			retry.Sleep(ctx, eventLag)
		}
		e.excused = s.shuttingDown(ctx)
	}
	return e
}

// orFromEvent returns in, or for a removed container a description made from its die event.
func orFromEvent(in *container.InspectResponse, death map[string]string) container.InspectResponse {
	if in.State != nil && in.Config != nil {
		return *in
	}
	return container.InspectResponse{
		Name: death["name"], State: new(container.State), Config: &container.Config{Labels: death},
	}
}

// crashedLocked returns the instances whose last container has crashed.
func (s *Source) crashedLocked() (refs []discovery.Ref) {
	now := time.Now()
	endOf := func(id string) time.Time { return s.mu.exits[id].complete(s.mu.histories[id], now).at }
	byEnd := func(a, b string) int { return endOf(a).Compare(endOf(b)) }

	crashed := map[discovery.Ref]bool{}
	for _, id := range slices.SortedFunc(maps.Keys(s.mu.exits), byEnd) {
		e := s.mu.exits[id]
		for _, service := range e.container.services {
			ref, _ := s.reg.Vet(Name, service) // the name is right even if the ports are unknown
			crashed[ref] = e.isCrash(s.mu.histories[id], now)
		}
	}
	for ref, isCrash := range crashed {
		if isCrash {
			refs = append(refs, ref)
		}
	}
	return refs
}

// detectOutage finds out whether the event stream has ended because the engine stopped. The engine
// may be back before the next resync.
func (s *Source) detectOutage(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, retryAfter)
	defer cancel()

	if _, err := s.client().ContainerList(ctx, client.ContainerListOptions{}); err != nil {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.noteOutageLocked()
	}
}

func (s *Source) noteOutageLocked() {
	for id := range s.mu.running {
		h := s.mu.histories[id]
		h.interrupted = true
		s.mu.histories[id] = h
	}
}

// pruneHistoriesLocked forgets the events that can no longer explain an exit.
func (s *Source) pruneHistoriesLocked() {
	maps.DeleteFunc(s.mu.histories, func(id string, h history) bool {
		_, runs := s.mu.running[id]
		return !runs && time.Since(h.latest) > stopGrace
	})
}
