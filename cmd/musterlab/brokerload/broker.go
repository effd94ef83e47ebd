// Package brokerload, which may change in any release, compares Muster's topics and queues with a
// message broker. The program in ../jetstream supplies the broker and calls [Main].
//
// Each load is written once, against [Client]. A run sends messages for a fixed time and ends when
// the last has arrived. It fails if a message is lost or repeated, or if a topic reorders the
// messages of one caller.
//
// `make bench-jetstream RELEASE=1` copies this package into the last release, so it may use only the
// APIs that the release has.
package brokerload

import (
	"context"
	"crypto/tls"
)

// Prefix begins the name of every channel. In a secure cluster, programs may use only these.
const Prefix = "bench"

// A System is Muster or a broker.
type System interface {
	Name() string
	// Servers describes a cluster with one server for each of the directories. It may write files
	// there, and calls freeAddr for each address that it needs. With a PKI, the servers require mutual
	// TLS of clients and peers, and check each user's permissions.
	Servers(dirs []string, freeAddr func() string, pki *PKI) ([]Server, error)
	// Connect opens the connection of one program to any of the given servers. The TLS configuration
	// is nil unless the cluster is secure.
	Connect(ctx context.Context, addrs []string, config *tls.Config) (Client, error)
}

// A Server describes one process of a cluster.
type Server struct {
	Command []string
	Addr    string // for clients
	Profile string // the URL that serves /debug/pprof/
}

// Kind says how the messages of a [Channel] are received.
type Kind int

const (
	// Topic delivers every message to every receiver.
	Topic Kind = iota
	// Cursor is a Topic whose receiver stores its position in the cluster.
	Cursor
	// Queue delivers each message to one worker, which acknowledges it.
	Queue
)

// A Channel is a topic or a queue.
type Channel struct {
	Name     string
	Kind     Kind
	Retained int64 // the number of messages that a topic keeps
}

// A Client is the connection of one program.
type Client interface {
	// Create prepares a channel that is stored on all the servers, and returns the index of the
	// server that leads its writes. It may fail while the cluster starts.
	Create(ctx context.Context, ch Channel, servers []Server) (leader int, err error)
	// AddUsers creates the users of a [PKI], unless the servers' configuration has them.
	AddUsers(ctx context.Context, names []string) error
	// Sender returns a function that sends a message and waits until it is durable. The function is
	// safe for concurrent use.
	Sender(ch Channel) func(context.Context, []byte) error
	// Receive passes messages to the handler, from the oldest on, until ctx ends.
	Receive(ctx context.Context, ch Channel, handle func([]byte)) error
	Close() error
}
