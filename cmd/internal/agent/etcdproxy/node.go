package etcdproxy

import (
	"net"

	"google.golang.org/grpc"
	"google.golang.org/grpc/peer"

	"github.com/musterhq/muster/internal/client/localnode"
)

// nameNode tells a client on this host the node's name, in the header of a health check's reply. A
// gateway's remote clients must not get it, or the gateway's drain would cover them.
func (p *Proxy) nameNode(s grpc.ServerStream, c caller) {
	client, ok := peer.FromContext(s.Context())
	if !ok || p.cfg.Node == "" {
		return
	}
	if from, ok := client.Addr.(clientAddr); ok && isSameHost(from.Addr, from.called) {
		agent := localnode.Agent{Node: p.cfg.Node, LocalRoles: c.local}
		if from.user != nil {
			agent.Addr = p.cfg.NodeAddr()
		}
		_ = s.SetHeader(agent.Header()) // nothing is sent yet
	}
}

// isSameHost reports whether both ends of a connection are on this host.
func isSameHost(client, server net.Addr) bool {
	from, fromTCP := client.(*net.TCPAddr)
	to, toTCP := server.(*net.TCPAddr)
	if !fromTCP || !toTCP {
		return server.Network() == "unix"
	}
	return from.IP.IsLoopback() || from.IP.Equal(to.IP)
}
