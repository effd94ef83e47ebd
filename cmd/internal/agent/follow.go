package agent

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/dnsserver/answer"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/sdk"
)

// followPart decides how much of the registry the agent's catalog follows. It has no effect unless
// another part opens the catalog.
type followPart struct {
	scope catalog.Scope
	names []string // the values of --pin

	pins    atomic.Pointer[[]catalog.ServiceName] // sorted and distinct
	catalog *catalog.Catalog                      // nil unless the catalog is open under --follow=used
	unpin   func()
	review  chan struct{} // signalled when the implied topics may have changed
	// loaded is set once no pinned service was awaited. From then on, a new pin cannot make the agent
	// unready, which could take a working pod out of traffic.
	loaded atomic.Bool
}

func (p *followPart) declare(s *schema) {
	s.flags.Var(scopeFlag{&p.scope}, "follow", `what to cache: "all" services, or only those that are "used" on this host; with "used", other services cannot be looked up while the cluster is unreachable`)
	s.flags.StringSliceVar(&p.names, "pin", nil, "services to cache under --follow=used even if nothing asks for them, as SERVICE or SERVICE.NAMESPACE")
	s.reloadable("pin")
}

// scopeFlag is the value of --follow.
type scopeFlag struct{ *catalog.Scope }

func (f scopeFlag) Set(text string) error { return f.UnmarshalText([]byte(text)) }
func (scopeFlag) Type() string            { return "string" }

func (p *followPart) validate(*settings) error {
	var pins []catalog.ServiceName
	for _, name := range slices.Sorted(slices.Values(p.names)) {
		ns, svc, err := registry.ParseService(name)
		if err != nil {
			return fmt.Errorf("--pin %.80q: %w", name, err)
		}
		if pin := (catalog.ServiceName{NS: ns, Name: svc}); !slices.Contains(pins, pin) {
			pins = append(pins, pin)
		}
	}
	p.pins.Store(&pins)
	return nil
}

func (p *followPart) prepare(_ context.Context, a *agent) error {
	a.cache.follow = p
	return nil
}

func (*followPart) start(context.Context, *agent) error { return nil }

// attach pins the configured services and the agent's own node, which is empty in `muster dns`.
func (p *followPart) attach(ctx context.Context, a *agent, c *catalog.Catalog) error {
	if p.scope != catalog.FollowUsed {
		return nil
	}
	zone, err := answer.NewZone(answer.Config{Zone: a.cfg.zone})
	if err != nil {
		return err
	}
	node := a.cfg.node
	if node != "" {
		c.Pin(catalog.NodeTopic("", node))
	}
	p.catalog, p.unpin, p.review = c, func() {}, make(chan struct{}, 1)
	p.repin()
	a.onChange(func(catalog.Change) { p.reviewImplied() })
	a.spawn(ctx, func(ctx context.Context) error { return p.pinImplied(ctx, zone, node) })
	return nil
}

// repin pins the services in p.pins. It releases the earlier pins only afterwards, so that a service
// in both lists is followed without a gap.
func (p *followPart) repin() {
	var topics []catalog.Topic
	for _, n := range *p.pins.Load() {
		topics = append(topics, catalog.ServiceTopic(n.NS, n.Name))
	}
	defer p.unpin()
	p.unpin = p.catalog.Pin(topics...)
	p.reviewImplied()
}

func (p *followPart) reload(next part) (func(), error) {
	return func() {
		p.pins.Store(next.(*followPart).pins.Load())
		if p.catalog != nil {
			p.repin()
		}
	}, nil
}

// followStatus is the part of copyStatus that describes what the catalog follows.
type followStatus struct {
	Follow catalog.Scope `json:"follow"`
	// Whole is false while the catalog holds only the services in use.
	Whole bool `json:"whole"`
	// The other fields are set only under --follow=used. Followed lists the existing services in a
	// partial catalog.
	Pinned   []string `json:"pinned,omitempty"`
	Followed []string `json:"followed,omitempty"`
	// AbsentNames counts the followed names that no service has, and OtherTopics the followed nodes,
	// addresses and lists of names.
	AbsentNames int `json:"absent_names,omitempty"`
	OtherTopics int `json:"other_topics,omitempty"`
}

// describe adds the mode to the summary of s, and reports the pinned services that are not loaded.
func (p *followPart) describe(s *partStatus, snapshot *catalog.Snapshot) followStatus {
	d := followStatus{Follow: p.scope, Whole: !snapshot.Partial()}
	if p.catalog == nil {
		if !d.Whole {
			s.Summary += "; has only the services of an earlier run with --follow=used"
		}
		return d
	}
	following := p.catalog.Following()
	d.AbsentNames, d.OtherTopics = following.Absent, following.Others
	var awaited, refused, absent []string
	for _, n := range *p.pins.Load() {
		name, topic := hostrecord.ServiceName(n.NS, n.Name), catalog.ServiceTopic(n.NS, n.Name)
		switch d.Pinned = append(d.Pinned, name); {
		case snapshot.Knows(topic):
			if snapshot.Service(n.NS, n.Name) == nil {
				absent = append(absent, name)
			}
		case errors.Is(following.Refused[topic], sdk.ErrPermissionDenied):
			refused = append(refused, name)
			delete(following.Refused, topic)
		default:
			awaited = append(awaited, name)
		}
	}
	switch {
	case following.Fallback:
		s.Summary += "; follows everything despite --follow=used, because the server is etcd"
	case d.Whole && following.AllInUse:
		s.Summary += "; follows everything despite --follow=used, while a client or template lists the whole registry"
	case d.Whole:
		s.Summary += "; keeps an earlier copy of everything despite --follow=used, until the services in use have been read from the cluster"
	default:
		s.Summary += "; follows only what is used"
		for v := range snapshot.Services("") {
			d.Followed = append(d.Followed, hostrecord.ServiceName(v.NS, v.Name))
		}
	}
	if len(d.Pinned) > 0 {
		s.Summary += fmt.Sprintf("; pinned: %d", len(d.Pinned))
	}
	if len(absent) > 0 {
		s.Summary += " (not registered: " + abbreviate(absent) + ")"
	}
	if len(refused) > 0 {
		s.addProblem(false, "the agent's user may not read these pinned services: %s; "+
			"grant it read permission for %s, or remove them from --pin", abbreviate(refused), registry.Prefix)
	}
	addRefusals(s, following.Refused)
	if len(awaited) > 0 {
		s.addProblemFrom(causeConnection, !p.loaded.Load(), "these pinned services have not been read from the cluster yet, so lookups of them fail: %s", abbreviate(awaited))
	} else {
		p.loaded.Store(true)
	}
	return d
}

// addRefusals reports the services that clients ask for and the agent's user may not read. It omits
// other topics, because they are always refused to a user that may read only some namespaces.
func addRefusals(s *partStatus, refused map[catalog.Topic]error) {
	reasons := map[string]error{}
	for topic, err := range refused {
		if name, ok := strings.CutPrefix(topic.String(), "service "); ok && errors.Is(err, sdk.ErrPermissionDenied) {
			reasons[name] = err
		}
	}
	if names := slices.Sorted(maps.Keys(reasons)); len(names) > 0 {
		s.addProblem(false, "the agent's user may not read these services, so lookups of them fail: %s (%.300v)", abbreviate(names), reasons[names[0]])
	}
}

// recordedScope returns the value for the field Follow of the host record.
func (c *registryCache) recordedScope() string {
	if c.catalog.Load() == nil {
		return hostrecord.FollowsNothing
	}
	return c.follow.scope.String()
}
