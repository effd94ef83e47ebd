// Package localnode is a program's side of the agent on its host. It finds the agent's socket for a
// client without settings, and asks the agent for the node and address of a registration.
package localnode

import (
	"cmp"
	"context"
	"net"
	"net/netip"
	"slices"
	"time"

	"google.golang.org/grpc"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/metadata"

	"github.com/musterhq/muster/internal/process/sockets"
)

// The headers of an agent's reply to a gRPC health check.
const (
	nodeHeader       = "muster-node"
	localRolesHeader = "muster-local-roles"
	addrHeader       = "muster-node-addr"
)

// An Agent is what an agent tells the programs on its own host.
type Agent struct {
	Node string
	// LocalRoles is set if the caller acts with the host's local roles. The cluster then accepts no
	// other node's name as the owner of its instances.
	LocalRoles bool
	// Addr is the address of the agent's own instances. It is set only on the agent's socket, and
	// only once the agent knows it.
	Addr string
}

// SharesAddr reports whether this process's network has a.Addr too. That of a container may not.
func (a Agent) SharesAddr() bool {
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Second) // bounds name resolution
	defer cancel()
	addrs, _ := net.DefaultResolver.LookupNetIP(ctx, "ip", a.Addr) // none on failure
	return slices.ContainsFunc(addrs, func(ip netip.Addr) bool { return sockets.IsLocal(ip.Unmap()) })
}

// Header returns the metadata from which [Ask] reads a.
func (a Agent) Header() metadata.MD {
	md := metadata.Pairs(nodeHeader, a.Node)
	if a.LocalRoles {
		md.Set(localRolesHeader, "1")
	}
	if a.Addr != "" {
		md.Set(addrHeader, a.Addr)
	}
	return md
}

// Ask returns the agent at the other end of conn. It returns the zero value for a member, for etcd
// and for an agent on another host. An error that is not transient may mean that the server has no
// health service.
func Ask(ctx context.Context, conn grpc.ClientConnInterface) (Agent, error) {
	var md metadata.MD
	_, err := healthpb.NewHealthClient(conn).Check(ctx, new(healthpb.HealthCheckRequest), grpc.Header(&md))
	nodes := md.Get(nodeHeader)
	if err != nil || len(nodes) == 0 {
		return Agent{}, err
	}
	addr := cmp.Or(md.Get(addrHeader)...)
	return Agent{Node: nodes[0], LocalRoles: len(md.Get(localRolesHeader)) > 0, Addr: addr}, nil
}
