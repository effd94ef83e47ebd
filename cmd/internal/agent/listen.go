package agent

import (
	"errors"
	"fmt"
	"net"
	"strings"

	"github.com/musterhq/muster/core/access"
)

// splitAddress parses host:port, unix:PATH, unix://PATH or an absolute path.
func splitAddress(address string) (network, rest string) {
	if path, ok := strings.CutPrefix(address, "unix:"); ok {
		return "unix", strings.TrimPrefix(path, "//")
	}
	if strings.HasPrefix(address, "/") {
		return "unix", address
	}
	return "tcp", strings.TrimPrefix(address, "http://")
}

// checkLocal returns an error for each address that other hosts could reach.
func checkLocal(flag string, addresses ...string) (err error) {
	for _, address := range addresses {
		if isExposed(address) {
			err = errors.Join(err, fmt.Errorf("--%s %q is not a loopback address: use the form 127.0.0.1:PORT or unix:PATH", flag, address))
		}
	}
	return err
}

// listener describes one listening address in the output of `muster agent status`.
type listener struct {
	Flag    string `json:"flag"`
	Address string `json:"address"`
}

// listen listens on the address given by a flag, and arranges for the listener to be closed at
// shutdown. For a Unix socket, the socket file is accessible to the agent's group.
func (a *agent) listen(flag, address string) (net.Listener, error) {
	network, address := splitAddress(address)
	l, err := a.sockets.Listen(flag, network, address, 0o660)
	if err != nil {
		return nil, fmt.Errorf("--%s: %w", flag, err)
	}
	if network == "tcp" {
		address = l.Addr().String()
	}
	a.recordListener(flag, address)
	a.onStop(func() error { l.Close(); return nil })
	return shortQueueListener{l}, nil
}

// shortQueueListener keeps the kernel from queueing megabytes for a client that does not read.
type shortQueueListener struct{ net.Listener }

func (l shortQueueListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err == nil {
		access.LimitUnsent(c)
	}
	return c, err
}

func (a *agent) recordListener(flag, address string) {
	a.recordListenerWhile(flag, func() (string, bool) { return address, true })
}

// recordListenerWhile is like recordListener, for a socket that is not always open.
func (a *agent) recordListenerWhile(flag string, state func() (address string, open bool)) {
	if address, open := state(); open {
		a.log.Info("listening", "for", flag, "address", address)
	}
	a.listeners = append(a.listeners, func() (listener, bool) {
		address, open := state()
		return listener{flag, address}, open
	})
}

// openListeners lists the sockets that are open. It is safe for concurrent use once all parts have
// started.
func (a *agent) openListeners() []listener {
	list := []listener{}
	for _, state := range a.listeners {
		if l, open := state(); open {
			list = append(list, l)
		}
	}
	return list
}
