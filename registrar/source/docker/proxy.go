package docker

import (
	"context"
	"errors"
	"net"
	"os"
	"strconv"
	"time"

	"github.com/moby/moby/api/types/container"
	"github.com/moby/moby/api/types/network"

	"github.com/musterhq/muster/discovery/probe"
	"github.com/musterhq/muster/internal/registry"
)

// proxyTime is how long the engine's proxy may take to find that nothing listens in a container.
const proxyTime = 250 * time.Millisecond

// proxiedPorts maps the TCP ports that a container publishes on loopback addresses to its own
// addresses. The engine serves such ports with a proxy, which accepts every connection.
func proxiedPorts(settings *container.NetworkSettings) map[string]string {
	if settings == nil {
		return nil
	}
	proxied := map[string]string{}
	for port, bindings := range settings.Ports {
		for _, b := range bindings {
			for _, n := range settings.Networks {
				if port.Proto() == network.TCP && b.HostIP.IsLoopback() && n != nil && n.IPAddress.IsValid() {
					proxied[net.JoinHostPort(b.HostIP.String(), b.HostPort)] = net.JoinHostPort(n.IPAddress.String(), strconv.Itoa(int(port.Num())))
				}
			}
		}
	}
	return proxied
}

// probeBehindProxy fails a TCP check that has reached only the engine's proxy.
func (s *Source) probeBehindProxy(ctx context.Context, check registry.Check) probe.Result {
	// A server may close connections at once too, so the container has the last word. It is not asked
	// first, because the addresses of a rootless engine cannot be reached from the host.
	if own := s.health.Load().proxied[check.Target]; own != "" && closesAtOnce(ctx, check.Target) && !accepts(ctx, own) {
		return probe.Result{
			Status: registry.StatusCritical, Output: "nothing listens in the container behind " + check.Target,
		}
	}
	return probe.Result{Status: registry.StatusPassing}
}

func closesAtOnce(ctx context.Context, address string) bool {
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", address)
	if err != nil {
		return true
	}
	defer conn.Close()
	_ = conn.SetReadDeadline(time.Now().Add(proxyTime)) // if this fails, so does the read
	_, err = conn.Read(make([]byte, 1))
	return err != nil && !errors.Is(err, os.ErrDeadlineExceeded)
}

func accepts(ctx context.Context, address string) bool {
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", address)
	return err == nil && conn.Close() == nil
}
