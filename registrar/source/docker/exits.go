package docker

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"time"

	"github.com/moby/moby/api/types/container"
	"github.com/moby/moby/client"

	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/registrar"
)

// eventLag is how long to wait for the events that explain an exit. The cause of a removal cannot
// be corrected afterwards.
const eventLag = 500 * time.Millisecond

// examineExit collects the evidence about a container that does not run. It returns nil if the
// container has no services, or its exit is no news.
func (s *Source) examineExit(ctx context.Context, id string, in *container.InspectResponse) *exit {
	s.mu.Lock()
	c, seen := s.mu.running[id]
	synced, before := s.mu.synced, s.mu.histories[id]
	s.mu.Unlock()

	e, state := &exit{unseen: !seen}, cmp.Or(in.State, new(container.State))
	e.code, e.oomKilled, e.restarting = state.ExitCode, state.OOMKilled, state.Restarting
	e.at, _ = time.Parse(time.RFC3339Nano, state.FinishedAt) // on error, the time stays unknown
	started, _ := time.Parse(time.RFC3339Nano, state.StartedAt)
	ended := cmp.Or(e.at, before.died)
	if !seen {
		e.inherited = !ended.After(s.began)
		isNewRun := before.examined.IsZero() || cmp.Or(started, before.started).After(before.examined)
		if synced && (e.inherited || !isNewRun || time.Since(ended) >= stopGrace) {
			return nil
		}
	}
	// A container that was inspected as it died may have lost its ports already.
	if !seen || (c.problem != "" && ended.Sub(c.started) < reactionTime) {
		c = s.cfg.describeExited(orFromEvent(in, before), s.reg.Config().Node.Name)
	}
	if len(c.services) == 0 {
		return nil
	}
	e.container = c
	if started.After(c.started) {
		e.container.started, e.container.draining = started, false
	}

	s.mu.Lock()
	h, now := s.mu.histories[id], time.Now()
	suspect, reported := e.isCrash(h, now), e.complete(h, now).reported
	unexplained := !reported && (in.State == nil || h.interrupted || (!seen && e.code != 0))
	// Podman also calls a container stopped by a user after a signal that it has survived.
	signalled := h.signals[""].After(e.container.started)
	s.mu.Unlock()

	if (suspect || (!seen && e.code != 0)) && !signalled {
		e.excused = s.isStoppedByUser(ctx, id)
	}
	if !e.inherited && !e.excused && (suspect || unexplained) {
		if evident := reported && (e.oomKilled || e.restarting); !evident {
			retry.Sleep(ctx, eventLag)
		}
		e.excused = s.shuttingDown(ctx)
	}
	return e
}

// orFromEvent returns in, or for a removed container a description made from its events.
func orFromEvent(in *container.InspectResponse, h history) container.InspectResponse {
	if in.State != nil && in.Config != nil {
		return *in
	}
	state := new(container.State)
	if h.started.Before(h.died) {
		state.StartedAt = h.started.Format(time.RFC3339Nano)
	}
	return container.InspectResponse{Name: h.death["name"], State: state, Config: &container.Config{Labels: h.death}}
}

// noteExitLocked records an exit that was found by a request at the given time. Later events of the
// same run, such as the container's removal, then do not report it again.
func (s *Source) noteExitLocked(id string, e exit, at time.Time) {
	h := s.mu.histories[id]
	h.examined = slices.MaxFunc([]time.Time{at, e.container.started}, time.Time.Compare)
	h.latest = slices.MaxFunc([]time.Time{h.latest, h.examined, e.at}, time.Time.Compare)
	s.mu.exits[id], s.mu.histories[id] = e, h
}

// crashedLocked returns the instances whose last container has crashed. It also returns their
// services, unless an earlier process may have reported the crash.
func (s *Source) crashedLocked() (refs []registry.Ref, failed []registrar.ServiceConfig) {
	now := time.Now()
	endOf := func(id string) time.Time { return s.mu.exits[id].complete(s.mu.histories[id], now).at }
	byEndDescending := func(a, b string) int { return endOf(b).Compare(endOf(a)) }

	decided := map[registry.Ref]bool{}
	for _, id := range slices.SortedFunc(maps.Keys(s.mu.exits), byEndDescending) {
		e := s.mu.exits[id]
		for _, service := range e.container.services {
			ref, _ := s.reg.Vet(Name, service) // the name is right even if the ports are unknown
			if !decided[ref] && e.isCrash(s.mu.histories[id], now) {
				refs = append(refs, ref)
				if !e.inherited {
					failed = append(failed, service)
				}
			}
			decided[ref] = true
		}
	}
	return refs, failed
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
