package fleet

import (
	"context"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/musterhq/muster/cmd/internal/agent"
	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/registrar"
)

// A lightClient is a simulated host that runs the agent's own code.
type lightClient struct {
	*hostState
	agent atomic.Pointer[agent.Embedded]
}

// serviceFlags returns the flags with which a real agent registers a host's instances.
func serviceFlags(host int, checks bool) (flags []string) {
	check := ""
	if checks {
		check = ", checks: [{ttl: 24h, initial: passing}]"
	}
	for _, i := range instancesOf(host, host+1) {
		flags = append(flags, fmt.Sprintf("--service={name: %s, id: %s, ports: {http: %d}, tags: [v2]%s}", i.Service, i.id(), i.port(0), check))
	}
	return flags
}

// services is like serviceFlags for a light client, which saves the time for parsing.
func (h *lightClient) services() (list []registrar.ServiceConfig) {
	for _, i := range instancesOf(h.spec.Host, h.spec.Host+1) {
		s := registrar.ServiceConfig{
			Name: i.Service.String(), ID: i.id(), Tags: []string{"v2"}, Trust: registrar.TrustLocal,
			Ports: map[string]registrar.Port{"http": {Number: uint32(i.port(h.version(i)))}},
		}
		if h.spec.Checks {
			s.Checks = []registrar.CheckConfig{{TTL: 24 * time.Hour, Initial: "passing"}}
		}
		list = append(list, s)
	}
	return list
}

func (h *lightClient) start() (ready bool, err error) {
	ctx, cancel := context.WithTimeout(context.Background(), h.spec.Wait)
	defer cancel()
	a, err := agent.Embed(ctx, agent.EmbedConfig{Args: h.spec.Args, Services: h.services(), Logger: h.log, Dial: h.dial, OnChange: h.changed})
	if err != nil {
		return false, err
	}
	h.agent.Store(a)
	for pause := 10 * time.Millisecond; !a.Registered() || h.require(ctx) != nil || a.Catalog().Staleness() > 0; pause = min(pause*3/2, time.Second) {
		if !retry.Sleep(ctx, pause) {
			return false, nil
		}
	}
	return true, nil
}

func (h *lightClient) require(ctx context.Context) error {
	var topics []catalog.Topic
	for _, s := range h.spec.Used {
		topics = append(topics, catalog.ServiceTopic(registry.DefaultNamespace, s.String()))
	}
	_, err := h.agent.Load().Catalog().Require(ctx, topics...)
	return err
}

func (h *lightClient) isWell() bool {
	a := h.agent.Load()
	return a.Registered() && a.Catalog().Staleness() == 0
}

func (h *lightClient) stop() error { return h.agent.Load().Close() }

func (h *lightClient) apply(c change) error {
	h.setVersion(c)
	return h.agent.Load().SetServices(h.services())
}

// changed passes the catalog's new answers to the tracker.
func (h *lightClient) changed(c catalog.Change) {
	t := h.tracker.Load()
	if t == nil {
		return
	}
	now := time.Now()
	for _, name := range c.Services {
		s, ok := parseService(name.Name)
		view := c.New.Service(name.NS, name.Name)
		if !ok || !slices.Contains(h.spec.Used, s) {
			continue
		}
		if view == nil {
			t.count(s, 0)
			continue
		}
		t.count(s, view.Serving)
		t.observe(s, now, func(i instance) int {
			v := view.Instance(i.id())
			if v == nil || !v.Serving {
				return -1
			}
			_, version := splitPort(int(v.Instance.Endpoints[0].Port))
			return version
		})
	}
}

func (h *lightClient) matches(want map[service]digest) bool {
	c := h.agent.Load().Catalog()
	snapshot := c.Snapshot()
	if snapshot == nil || c.Staleness() > 0 {
		return false
	}
	for _, s := range h.spec.Used {
		if !snapshot.Knows(catalog.ServiceTopic(registry.DefaultNamespace, s.String())) {
			ctx, cancel := context.WithTimeout(context.Background(), time.Millisecond)
			_ = h.require(ctx) // the next round sees the result
			cancel()
			return false
		}
		var got digest
		if view := snapshot.Service(registry.DefaultNamespace, s.String()); view != nil {
			for _, v := range view.Instances {
				if v.Serving && !v.Suspect {
					got.add(int(v.Instance.Endpoints[0].Port))
				}
			}
		}
		if got != want[s] {
			return false
		}
	}
	return true
}
