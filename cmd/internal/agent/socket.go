package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/musterhq/muster/cmd/internal/agent/etcdproxy"
	"github.com/musterhq/muster/cmd/internal/agent/unixuser"
	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/internal/base/httpx"
	"github.com/musterhq/muster/internal/client/localnode"
)

const socketPartName = "socket"

// socketPart serves etcd's API and the HTTP API to an enrolled host's programs, on a Unix socket that
// everyone may open. Each caller has the grant of its Unix user.
type socketPart struct{}

func (*socketPart) declare(*schema) {}

// prepare opens the socket, which makes the parts that serve it start. An agent without the socket
// is still useful, so a failure is a problem only while a program could use it.
func (*socketPart) prepare(_ context.Context, a *agent) error {
	if a.identity == nil || !unixuser.Supported {
		return nil
	}
	dir, _ := filepath.Abs(a.cfg.dataDir) // the agent has opened it
	path := localnode.SocketOf(dir)
	err := makePublicDir(filepath.Dir(path))
	if err == nil {
		a.socket, err = a.sockets.Listen(socketPartName, "unix", path, 0o666)
	}
	if err == nil {
		a.recordListener(socketPartName, path)
		a.onStop(func() error { a.socket.Close(); return nil })
		return nil
	}

	err = fmt.Errorf("cannot create the socket for local programs: %w: let the agent write to %s, and restart it",
		err, filepath.Dir(path))
	a.log.Warn(err.Error())
	a.report(func() partStatus {
		s := partStatus{Name: socketPartName, Summary: "none"}
		if len(a.identity.Rights().UnixUsers) > 0 {
			s.addProblem(false, "%v", err)
		}
		return s
	})
	return nil
}

// makePublicDir creates the missing directories of a path so that everyone can enter them, whatever
// the umask is.
func makePublicDir(dir string) error {
	if _, err := os.Stat(dir); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if err := makePublicDir(filepath.Dir(dir)); err != nil {
		return err
	}
	if err := os.Mkdir(dir, 0o755); err != nil {
		return err
	}
	return os.Chmod(dir, 0o755)
}

func (*socketPart) start(ctx context.Context, a *agent) error {
	if a.socket == nil {
		return nil
	}
	serve, requests := a.etcd.ServeSocket(unixuser.Listen(a.socket, a.log)) //nolint:contextcheck // Close ends it
	a.serveHTTP(ctx, requests, budgeted{a.etcd.SocketHandler(http.HandlerFunc(a.serveSocketAPI))})
	a.report(func() partStatus {
		s := partStatus{Name: socketPartName, Summary: "open"}
		if a.isAuthDisabled() {
			s.Summary = "closed"
			if len(a.identity.Rights().UnixUsers) > 0 {
				s.addProblem(false, "%v", etcdproxy.ErrSocketClosed)
			}
		}
		return s
	})
	a.serving = append(a.serving, func() {
		serve()
		// From the first moment of the stop, connections wait for the next process.
		a.onStop(func() error { a.socket.Close(); return nil })
	})
	return nil
}

// serveSocketAPI serves the HTTP API to a user with a grant.
func (a *agent) serveSocketAPI(w http.ResponseWriter, q *http.Request) {
	// A service that the agent keeps must have a Unix user, so that it ends with that user's grant.
	registers := q.Method == http.MethodPut && strings.HasPrefix(q.URL.Path, "/v1/agent/services/")
	if registers && !a.callers.IsLocal(httpx.CredentialsOf(q).Token) {
		httpx.WriteError(w, q, http.StatusForbidden,
			"on the agent's socket, only a Unix user can leave a service with the agent: omit the credentials")
		return
	}
	a.router.ServeHTTP(w, q)
}

// nodeAddr returns the address of the agent's own instances, or "" while it is unknown. It is safe
// for concurrent use.
func (a *agent) nodeAddr() string {
	var recorded string
	for _, p := range a.cfg.parts {
		if host, ok := p.(*hostPart); ok && host.on {
			recorded = host.lease.Load().Addr
		}
	}
	if given := a.registrar.Config().Node.Addr; net.ParseIP(given) != nil {
		return given
	}
	return recorded
}

// servesLocalRolesOnPort reports whether every user of the host can get the local roles, because a
// TCP port serves them.
func (c *settings) servesLocalRolesOnPort() bool {
	var open []string
	for _, p := range c.parts {
		switch p := p.(type) {
		case *etcdPart:
			if p.tls.CA == "" {
				open = append(open, p.listen...)
			}
		case *httpPart:
			if c.callers.user == "" {
				open = append(open, p.listen...)
			}
		case *consulPart:
			if c.callers.user == "" && p.remote.tls.CA == "" {
				open = append(open, p.listen...)
			}
		}
	}
	return slices.ContainsFunc(open, func(address string) bool {
		network, rest := splitAddress(strings.TrimPrefix(address, "https://"))
		host, _, _ := net.SplitHostPort(rest) // it has been validated
		ip, _ := netip.ParseAddr(cmp.Or(host, "::"))
		return network == "tcp" && (access.IsLocalHost(host) || ip.IsUnspecified())
	})
}
