package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/musterhq/muster/discovery"
	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/app/agent"
	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/registrar"
)

// A lightClient is a simulated host.
type lightClient struct {
	spec    hostSpec
	log     *slog.Logger
	agent   atomic.Pointer[agent.Embedded]
	tracker atomic.Pointer[tracker]
	matched int // the last round in which the host matched the truth

	mu       sync.Mutex
	versions truth // of the instances that have changed
	conns    []net.Conn
	isCut    bool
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
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, i := range instancesOf(h.spec.Host, h.spec.Host+1) {
		s := registrar.ServiceConfig{
			Name: i.Service.String(), ID: i.id(), Tags: []string{"v2"}, Trust: registrar.TrustLocal,
			Ports: map[string]registrar.Port{"http": {Number: uint32(i.port(h.versions[i]))}},
		}
		if h.spec.Checks {
			s.Checks = []registrar.CheckConfig{{TTL: 24 * time.Hour, Initial: "passing"}}
		}
		list = append(list, s)
	}
	return list
}

// start starts the agent, and reports whether it became ready within spec.Wait.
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

// require asks for the services that the host uses, as lookups would.
func (h *lightClient) require(ctx context.Context) error {
	var topics []catalog.Topic
	for _, s := range h.spec.Used {
		topics = append(topics, catalog.ServiceTopic(discovery.DefaultNamespace, s.String()))
	}
	_, err := h.agent.Load().Catalog().Require(ctx, topics...)
	return err
}

// dial connects from the host's own loopback address.
func (h *lightClient) dial(ctx context.Context, addr string) (net.Conn, error) {
	errCut := errors.New("the host has vanished")
	h.mu.Lock()
	isCut := h.isCut
	h.mu.Unlock()
	if isCut {
		return nil, errCut
	}
	dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 1, byte(h.spec.Host/250), byte(1+h.spec.Host%250))}}
	conn, err := dialer.DialContext(ctx, "tcp", addr)
	if err != nil {
		return nil, err
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.isCut {
		return nil, errors.Join(errCut, conn.Close())
	}
	h.conns = append(h.conns, conn)
	return conn, nil
}

// cut closes the host's connections and refuses new ones.
func (h *lightClient) cut() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.isCut = true
	for _, conn := range h.conns {
		conn.Close()
	}
}

// apply changes one of the host's own instances.
func (h *lightClient) apply(c change) error {
	h.mu.Lock()
	h.versions[c.Instance] = c.Version
	h.mu.Unlock()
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
		if !ok || view == nil {
			continue
		}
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

// matches reports whether the host is current and would answer as the truth says. Suspect instances
// count as gone.
func (h *lightClient) matches(want map[service]digest) bool {
	c := h.agent.Load().Catalog()
	snapshot := c.Snapshot()
	if snapshot == nil || c.Staleness() > 0 {
		return false
	}
	for _, s := range h.spec.Used {
		if !snapshot.Knows(catalog.ServiceTopic(discovery.DefaultNamespace, s.String())) {
			ctx, cancel := context.WithTimeout(context.Background(), time.Millisecond)
			_ = h.require(ctx) // the next round sees the result
			cancel()
			return false
		}
		var got digest
		if view := snapshot.Service(discovery.DefaultNamespace, s.String()); view != nil {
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
