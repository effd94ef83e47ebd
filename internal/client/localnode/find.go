package localnode

import (
	"context"
	"net"
	"os"
	"slices"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/internal/files/statedir"
)

// Port is the endpoint of a client without settings, unless it uses the agent's socket.
const Port = "127.0.0.1:2379"

// askTimeout is how long a hung agent keeps a client from the port.
const askTimeout = time.Second

// A Route is where a client without endpoints or credentials makes its next attempt.
type Route struct {
	Endpoint string // Port, or the socket's URL
	HasAgent bool   // an agent has the socket open
	Granted  bool   // the agent has admitted the user, so the client stays with it
	// Refusal is the agent's answer to a user without a grant. The client reports it if the port asks
	// for credentials.
	Refusal *Refusal

	node string // the agent's, if it has answered
}

// Find chooses between the socket of this host's agent and [Port]:
//
//  1. If the agent admits the user, it is the socket.
//  2. If no agent listens, or a server answers at the port, it is the port.
//  3. Otherwise it is the socket, so that the attempt gets the agent's refusal or waits for it.
//
// A client calls Find for each attempt, because the agent or the grant may come later. It stops once
// it has a grant or has been served, because the other endpoint may belong to another cluster;
// but see [FindAfterDenial]. The Python and Node clients follow the same rule.
func Find(ctx context.Context) Route { return find(ctx, agentDirs(), Port, askTimeout) }

// FindAfterDenial is like [Find], for a client to which the port has denied a request. The route
// has only the port, unless one agent serves both the socket and, with its local roles, the port. A
// change to that socket keeps the cluster and those roles.
func FindAfterDenial(ctx context.Context) Route {
	return findAfterDenial(ctx, agentDirs(), Port, askTimeout)
}

func agentDirs() []string {
	return slices.Compact([]string{statedir.Default(SystemDataDir, os.Getenv), statedir.System(SystemDataDir)})
}

func findAfterDenial(ctx context.Context, dataDirs []string, port string, timeout time.Duration) Route {
	if r := find(ctx, dataDirs, port, timeout); r.node != "" {
		if _, agent, _ := probe(ctx, "tcp", port, timeout); agent.LocalRoles && agent.Node == r.node {
			return r
		}
	}
	return Route{Endpoint: port}
}

// find implements Find, for the first of the data directories whose agent listens.
func find(ctx context.Context, dataDirs []string, port string, timeout time.Duration) Route {
	for _, dir := range dataDirs {
		path := SocketOf(dir)
		if _, err := os.Stat(path); err != nil {
			continue
		}
		listens, agent, err := probe(ctx, "unix", path, timeout)
		if !listens {
			continue
		}

		r := Route{Endpoint: "unix://" + path, HasAgent: true, Granted: err == nil, Refusal: RefusalOf(err)}
		if r.Granted {
			r.node = agent.Node
			return r
		}
		if r.Refusal != nil {
			r.node = r.Refusal.Node
		}
		// Unavailable is also the result at a secure member, which hangs up.
		if listens, _, err := probe(ctx, "tcp", port, timeout); listens && status.Code(err) != codes.Unavailable {
			r.Endpoint = port
		}
		return r
	}
	return Route{Endpoint: port}
}

// probe reports whether a server accepts connections at addr, and if so, the result of [Ask].
func probe(ctx context.Context, network, addr string, timeout time.Duration) (listens bool, a Agent, err error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	var accepted atomic.Bool
	dial := func(ctx context.Context, _ string) (net.Conn, error) {
		conn, err := new(net.Dialer).DialContext(ctx, network, addr)
		accepted.CompareAndSwap(false, err == nil)
		return conn, err
	}
	plain := grpc.WithTransportCredentials(insecure.NewCredentials())
	conn, err := grpc.NewClient("passthrough:///localhost", plain, grpc.WithContextDialer(dial))
	if err != nil {
		return false, a, err
	}
	defer conn.Close()

	a, err = Ask(ctx, conn)
	// In an overloaded process, the time may run out before the dial.
	return accepted.Load() || ctx.Err() != nil, a, err
}
