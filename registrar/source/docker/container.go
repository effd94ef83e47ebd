package docker

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/moby/moby/api/types/container"
	"github.com/moby/moby/api/types/network"

	"github.com/musterhq/muster/discovery/probe"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/registrar"
	"github.com/musterhq/muster/registrar/source/internal/labels"
)

// A container is drained when it receives a stop signal. If it ignores the signal and keeps
// running, the drain ends after the container's stop timeout plus stopGrace.
const stopGrace = 2 * time.Minute

// A runningContainer holds the relevant state of a running container.
type runningContainer struct {
	id, name    string
	started     time.Time
	stopSignal  string
	stopTimeout time.Duration
	draining    bool
	health      probe.Result
	services    []registrar.ServiceConfig
	proxied     map[string]string // see proxiedPorts
	problem     string
}

// A signal identifies a signal that was sent to a container.
type signal struct{ container, name string }

// signalName returns the canonical name of a stop signal. Signal numbers are those of Linux.
func signalName(s string) string {
	names := map[string]string{"1": "HUP", "2": "INT", "3": "QUIT", "9": "KILL", "10": "USR1", "12": "USR2", "15": "TERM", "28": "WINCH", "30": "PWR", "37": "RTMIN+3"}
	return cmp.Or(names[s], strings.TrimPrefix(strings.ToUpper(s), "SIG"))
}

func (c *runningContainer) stopSignals() []string {
	return []string{c.stopSignal, "TERM", "INT", "KILL"}
}

// isStopping reports whether the container has received a stop signal since it last started.
// Signals that tell a program to reload do not count.
func (c *runningContainer) isStopping(signalled map[signal]time.Time) bool {
	return slices.ContainsFunc(c.stopSignals(), func(name string) bool {
		return signalled[signal{c.id, name}].After(c.started)
	})
}

// describe converts the engine's response to a container inspection into a runningContainer, and
// reports whether the container is running. See [reach] for the argument host.
func (cfg *Config) describe(in *container.InspectResponse, node string, host ...netip.Addr) (runningContainer, bool) {
	if in.State == nil || in.Config == nil {
		return runningContainer{}, false
	}
	draining := in.State.Paused || in.State.Status == "stopping"
	if !in.State.Running && !draining || in.State.Restarting {
		return runningContainer{}, false
	}
	c := runningContainer{id: in.ID, name: strings.TrimPrefix(in.Name, "/"), draining: draining, stopSignal: signalName(cmp.Or(in.Config.StopSignal, "TERM"))}
	// If the start time cannot be parsed, it stays zero. Every recorded stop signal then counts as
	// received after the start.
	started, _ := time.Parse(time.RFC3339Nano, in.State.StartedAt)
	c.started = started.UTC()
	if t := in.Config.StopTimeout; t != nil {
		c.stopTimeout = time.Duration(min(max(0, *t), math.MaxInt32)) * time.Second
	}
	w := labels.Workload{
		ID: c.name, Name: cmp.Or(in.Config.Labels["com.docker.compose.service"], c.name), Labels: in.Config.Labels,
		Host: node, Image: in.Config.Image, Env: in.Config.Env, All: cfg.All,
	}
	// A container of "docker compose run" has its service's labels, but runs another command.
	if !strings.EqualFold(in.Config.Labels["com.docker.compose.oneoff"], "true") {
		cfg.setPorts(in, &w, host)
		c.proxied = proxiedPorts(in.NetworkSettings)
		var err error
		if c.services, err = w.Services(); err != nil {
			c.problem = probe.Clip(err.Error(), 1<<10)
		}
	}
	c.health = probe.Result{Status: registry.StatusPassing, Output: "the container is running"}
	if h := in.State.Health; h != nil && h.Status != "" && h.Status != container.NoHealthcheck {
		c.health.Output = "the container is " + string(h.Status)
		if h.Status != container.Healthy {
			c.health.Status, c.health.Answered = registry.StatusCritical, h.Status == container.Unhealthy
		}
		for i := range c.services {
			c.services[i].Checks = append(c.services[i].Checks, registrar.CheckConfig{Container: c.id})
		}
	}
	if draining {
		c.health = probe.Result{Status: registry.StatusCritical, Output: "the container is " + string(in.State.Status)}
	}
	return c, true
}

// describeExited returns what describe returned while the container ran, except for addresses and
// health. The engine no longer reports the ports, so they come from the container's configuration.
func (cfg *Config) describeExited(in container.InspectResponse, node string) runningContainer {
	config, host := *in.Config, cmp.Or(in.HostConfig, new(container.HostConfig))
	if host.NetworkMode != "host" && cfg.Network == "" && !host.PublishAllPorts {
		config.ExposedPorts = network.PortSet{}
		for p := range host.PortBindings {
			config.ExposedPorts[p] = struct{}{}
		}
	}

	// With host networking, every port has an address.
	in.Config, in.HostConfig = &config, &container.HostConfig{NetworkMode: "host"}
	in.State = &container.State{Running: true, StartedAt: in.State.StartedAt}
	c, _ := cfg.describe(&in, node)
	return c
}

func portOf(p network.Port) registrar.Port {
	return registrar.Port{Number: uint32(p.Num()), Proto: string(p.Proto())}
}

// setPorts sets w.Ports, and sets w.Locate to map those ports to the addresses that clients use.
func (cfg *Config) setPorts(in *container.InspectResponse, w *labels.Workload, host []netip.Addr) {
	settings := cmp.Or(in.NetworkSettings, new(container.NetworkSettings))
	onHost := in.HostConfig != nil && in.HostConfig.NetworkMode == "host"
	if !onHost && cfg.Network == "" {
		setPublishedPorts(settings.Ports, w, host)
		return
	}
	for p := range in.Config.ExposedPorts {
		w.Ports = append(w.Ports, portOf(p))
	}
	w.Locate = func(p registrar.Port) (string, registrar.Port, error) {
		if onHost {
			return "", p, nil
		}
		if n := settings.Networks[cfg.Network]; n != nil {
			if ip := cmp.Or(n.IPAddress, n.GlobalIPv6Address); ip.IsValid() {
				return ip.String(), p, nil
			}
		}
		return "", p, fmt.Errorf("the container has no address on network %s: connect it to that network", cfg.Network)
	}
}

func setPublishedPorts(ports network.PortMap, w *labels.Workload, host []netip.Addr) {
	bound := map[registrar.Port][]network.PortBinding{}
	for p, bindings := range ports {
		if len(bindings) > 0 {
			bound[portOf(p)] = bindings
		}
	}
	w.Ports = slices.Collect(maps.Keys(bound))
	w.Locate = func(p registrar.Port) (string, registrar.Port, error) { return locatePublished(p, bound[p], host) }
}
