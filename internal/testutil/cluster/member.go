package cluster

import (
	"cmp"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
)

// ReadyLine is the message that a member logs once it serves clients.
const ReadyLine = "ready to serve client requests"

// FastElections holds the flags that shorten raft's default timeouts. A leader that a busy machine stalls
// for the election timeout is replaced.
var FastElections = []string{"--heartbeat-interval=50", "--election-timeout=750"}

// FastReconnect makes a gRPC client notice a restarted member quickly. By default, gRPC waits a
// second or more before it reconnects.
var FastReconnect = grpc.WithConnectParams(grpc.ConnectParams{
	Backoff:           backoff.Config{BaseDelay: 20 * time.Millisecond, Multiplier: 1.5, MaxDelay: 200 * time.Millisecond},
	MinConnectTimeout: time.Second,
})

// A Member describes the identity and addresses of a Muster or etcd server.
type Member struct {
	Name         string
	Dir          string // data directory
	Client, Peer string // host:port
	Scheme       string // scheme of both URLs; the default is http
}

// NewMember returns a member with reserved loopback ports and a temporary data directory.
func NewMember(tb testing.TB, name string) Member {
	tb.Helper()
	return Member{Name: name, Dir: filepath.Join(tb.TempDir(), "data"), Client: FreeAddr(tb), Peer: FreeAddr(tb)}
}

// URL returns addr with the member's scheme.
func (m Member) URL(addr string) string { return cmp.Or(m.Scheme, "http") + "://" + addr }

// Flags returns the flags for the member's name, data directory and URLs.
func (m Member) Flags() []string {
	client, peer := m.URL(m.Client), m.URL(m.Peer)
	return []string{
		"--name=" + m.Name, "--data-dir=" + m.Dir,
		"--listen-client-urls=" + client, "--advertise-client-urls=" + client,
		"--listen-peer-urls=" + peer, "--initial-advertise-peer-urls=" + peer,
	}
}

// InitialCluster returns the --initial-cluster flag for the members.
func InitialCluster(members ...Member) string {
	var peers []string
	for _, m := range members {
		peers = append(peers, m.Name+"="+m.URL(m.Peer))
	}
	return "--initial-cluster=" + strings.Join(peers, ",")
}
