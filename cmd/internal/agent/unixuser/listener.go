// Package unixuser tells which Unix user is at the other end of a Unix socket.
package unixuser

import (
	"fmt"
	"log/slog"
	"net"
	"sync"

	"golang.org/x/time/rate"

	"github.com/musterhq/muster/internal/base/logbudget"
)

// MaxConnections is the number of connections that one user may have.
const MaxConnections = 1024

// Listen wraps a Unix listener. The RemoteAddr of each connection is its [*User].
func Listen(l net.Listener, log *slog.Logger) net.Listener {
	return &listener{Listener: l, log: log, warnings: logbudget.New(), users: map[uint32]*User{}}
}

type listener struct {
	net.Listener
	log      *slog.Logger
	warnings *rate.Limiter

	mu sync.Mutex
	// users holds those who have a connection. systemd gives the number of a dynamic user to others
	// later, so a name must not outlast the last connection.
	users map[uint32]*User
}

func (l *listener) Accept() (net.Conn, error) {
	for {
		c, err := l.Listener.Accept()
		if err != nil {
			return nil, err
		}

		user, err := l.add(c)
		if err == nil {
			return &conn{c, user, sync.OnceFunc(func() { l.remove(user) })}, nil
		}
		if l.warnings.Allow() {
			l.log.Warn("refused a connection to the socket for local programs", "error", err)
		}
		c.Close()
	}
}

func (l *listener) add(c net.Conn) (*User, error) {
	id, err := peerID(c)
	if err != nil {
		return nil, err
	}

	l.mu.Lock()
	defer l.mu.Unlock()
	user := l.users[id]
	switch {
	case user == nil:
		user = &User{id: id}
		l.users[id] = user
	case user.connections == MaxConnections:
		return nil, fmt.Errorf("%s has reached the limit of %d connections", user, MaxConnections)
	}
	user.connections++
	return user, nil
}

func (l *listener) remove(user *User) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if user.connections--; user.connections == 0 {
		delete(l.users, user.id)
	}
}

type conn struct {
	net.Conn
	user    *User
	release func()
}

func (c *conn) RemoteAddr() net.Addr { return c.user }

// NetConn returns the underlying connection.
func (c *conn) NetConn() net.Conn { return c.Conn }

func (c *conn) Close() error {
	defer c.release()
	return c.Conn.Close()
}
