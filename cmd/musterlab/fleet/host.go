package fleet

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"sync"
	"sync/atomic"
)

// A simulatedHost is a light client or a wire host.
type simulatedHost interface {
	state() *hostState
	// start starts the host, and reports whether it became ready within the time in its hostSpec.
	start() (ready bool, err error)
	// stop stops the host as SIGTERM would stop an agent.
	stop() error
	// require asks for the services that the host uses, as lookups would.
	require(context.Context) error
	// apply changes one of the host's own instances.
	apply(change) error
	// matches reports whether the host is current and would answer as the truth says. Suspect
	// instances count as gone.
	matches(want map[service]digest) bool
}

// A hostState holds what all simulated hosts have.
type hostState struct {
	spec    hostSpec
	log     *slog.Logger
	tracker atomic.Pointer[tracker]
	matched int // the last round in which the host matched the truth

	mu       sync.Mutex
	versions truth // of the instances that have changed
	conns    []net.Conn
	isCut    bool
}

func (h *hostState) state() *hostState { return h }

func (h *hostState) version(i instance) int {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.versions[i]
}

func (h *hostState) setVersion(c change) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.versions[c.Instance] = c.Version
}

// dial connects from the host's own loopback address.
func (h *hostState) dial(ctx context.Context, addr string) (net.Conn, error) {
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
func (h *hostState) cut() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.isCut = true
	for _, conn := range h.conns {
		conn.Close()
	}
}
