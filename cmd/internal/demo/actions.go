package demo

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/musterhq/muster/internal/registry"
)

// author appears in `explain` as the operator who drained a host.
const author = "demo"

// writeTimeout limits a write to the cluster, during which no other key takes effect.
const writeTimeout = 5 * time.Second

var (
	errNoHost   = errors.New("no healthy host is left: press b to bring them back")
	errNoLeader = errors.New("there is no leader: wait for the election, or press b if two members are down")
)

// An action is something that the user can do to the site.
type action struct {
	key   byte
	label string
	do    func(*site, context.Context) error
}

var (
	disturbances = []action{
		{'a', "crash app", (*site).crashApplication},
		{'h', "kill host", (*site).killHost},
		{'l', "kill leader", (*site).killLeader},
		{'d', "drain host", (*site).drainHost},
	}
	repair  = action{'b', "bring back", (*site).bringBack}
	actions = append(slices.Clip(disturbances), repair)
)

// serving reports whether a host runs and gets traffic.
func (s *site) serving(h *host) bool {
	return h.app.running() && h.agent.running() && s.client.uses(h.addr)
}

// disturbHost applies disturb to the first healthy host, and measures when traffic leaves it. The
// title is a format for the host's name.
func (s *site) disturbHost(title string, disturb func(*host) error) error {
	i := slices.IndexFunc(s.hosts, func(h *host) bool { return s.serving(h) && !h.drained })
	if i < 0 {
		return errNoHost
	}
	h := s.hosts[i]

	e := s.beginEvent(fmt.Sprintf(title, h.name), h.addr)
	e.outcome = "out of traffic"
	e.reached = func() bool { return !s.client.uses(h.addr) }
	if err := disturb(h); err != nil {
		return err
	}
	s.timeline.add(e)
	return nil
}

// beginEvent returns an event that counts the requests to addr from now on.
func (s *site) beginEvent(title, addr string) *event {
	count := func() tally { return s.client.tally(addr) }
	return &event{title: title, tally: count, began: time.Now(), before: count()}
}

func (s *site) crashApplication(context.Context) error {
	return s.disturbHost("Crashed %s's application", func(h *host) error {
		h.app.kill()
		return nil
	})
}

func (s *site) killHost(context.Context) error {
	return s.disturbHost("Killed host %s", func(h *host) error {
		h.agent.kill() // first, so that it cannot report the application's death
		h.app.kill()
		return nil
	})
}

func (s *site) drainHost(ctx context.Context) error {
	if s.leader.Load() == nil {
		return errNoLeader
	}
	ctx, cancel := context.WithTimeout(ctx, writeTimeout)
	defer cancel()

	return s.disturbHost("Drained host %s", func(h *host) error {
		h.drained = true // even a write that times out may take effect
		drain := registry.Override{Admin: registry.AdminDrain, By: author, Reason: "planned maintenance"}
		if _, err := registry.SetNodeOverride(ctx, s.store, h.name, drain, registry.DefaultOverride); err != nil {
			return fmt.Errorf("cannot drain %s: %w", h.name, err)
		}
		return nil
	})
}

func (s *site) killLeader(ctx context.Context) error {
	old := s.findLeader(ctx)
	if old == nil {
		return errNoLeader
	}

	e := s.beginEvent("Killed the leader, "+old.name, anyAddr)
	e.outcome = "new leader"
	e.reached = func() bool {
		leader := s.leader.Load()
		return leader != nil && leader.running()
	}
	old.kill()
	s.timeline.add(e)
	return nil
}

// bringBack starts all dead processes and ends all drains.
func (s *site) bringBack(ctx context.Context) error {
	e := s.beginEvent("Brought everything back", anyAddr)
	e.outcome, e.repair = "all serving", true
	e.reached = s.healthy
	s.timeline.add(e)

	if err := s.start(ctx); err != nil {
		return err
	}
	for _, h := range s.hosts {
		if err := s.resume(ctx, h); err != nil {
			return fmt.Errorf("cannot end the drain of %s: %w", h.name, err)
		}
	}
	return nil
}

// resume ends the drains of a host and of its instance, which the user may have set in the console.
func (s *site) resume(ctx context.Context, h *host) error {
	ctx, cancel := context.WithTimeout(ctx, writeTimeout)
	defer cancel()

	for more := true; more; { // the demo's own drain ends first
		r, err := registry.EndNodeOverride(ctx, s.store, h.name, author, "")
		if err != nil {
			return err
		}
		more = len(r.Remaining) > 0
	}
	h.drained = false

	instance := s.instance(h)
	if instance == nil {
		return nil
	}
	_, err := registry.EndOverride(ctx, s.store, instance.Instance.Ref(), author, "")
	return err
}

// healthy reports whether all members know a leader and all hosts get traffic.
func (s *site) healthy() bool {
	for _, m := range s.members {
		if !m.running() || !m.hasLeader.Load() {
			return false
		}
	}
	return !slices.ContainsFunc(s.hosts, func(h *host) bool { return !s.serving(h) })
}
