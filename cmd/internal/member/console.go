package member

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/url"
	"os"
	"strings"

	"github.com/spf13/pflag"

	"github.com/musterhq/muster/cmd/internal/console"
	"github.com/musterhq/muster/cmd/internal/member/folderapi"
	"github.com/musterhq/muster/core/server"
	"github.com/musterhq/muster/internal/base/httpx"
)

// consolePart holds the settings of the web console.
type consolePart struct{ mode console.Mode }

func (c *consolePart) addFlags(fs *pflag.FlagSet) {
	fs.Var(&c.mode, "console", "mode of the web console at /console/: full, read-only, off, or auto (full, but read-only for other hosts while authentication is disabled)")
}

func (c *consolePart) mount(cfg *server.Config) error {
	if !cfg.EnableGRPCGateway {
		if c.mode == console.Full || c.mode == console.ReadOnly {
			return fmt.Errorf("--console=%s requires the JSON API: remove --enable-grpc-gateway=false", c.mode)
		}
		c.mode = console.Off
	}

	cfg.Logged = append(cfg.Logged, "console", c.mode.String())
	cfg.Background = append(cfg.Background, func(_ context.Context, local server.InProcess) error {
		// The console's static files need no login. The page logs in when it calls the APIs.
		files := console.Handler(c.mode, os.Getenv(console.ProgramVariable))
		login := &consoleLogin{member: local.Insight(), off: c.mode == console.Off}
		return errors.Join(
			login.mount(local),
			local.Handle(console.Path, httpx.Route{Handler: files, Access: httpx.Public}),
			local.Handle("/ui", httpx.Route{Handler: c.redirect("."), Access: httpx.Public}),
			local.Handle("/ui/{$}", httpx.Route{Handler: c.redirect(".."), Access: httpx.Public}),
			local.Handle("/{$}", httpx.Route{Handler: http.HandlerFunc(c.serveRoot), Access: httpx.Public}))
	}, func(ctx context.Context, local server.InProcess) error {
		var disabled error
		if c.mode == console.Off {
			disabled = httpx.Errorf(http.StatusConflict, "%s", console.Disabled)
		}
		return folderapi.Serve(ctx, local, disabled)
	})
	return nil
}

// serveRoot redirects browsers from / to the console. Other clients get a 404, as from etcd.
func (c *consolePart) serveRoot(w http.ResponseWriter, q *http.Request) {
	if q.Method != http.MethodGet || !strings.Contains(q.Header.Get("Accept"), "text/html") {
		http.NotFound(w, q)
		return
	}
	c.redirect(".")(w, q)
}

// redirect returns a handler that redirects to the console from a path such as /ui, where Consul
// has its own. The argument leads from that path to the root: the redirect is relative, so that it
// works behind a proxy that adds a path prefix.
func (c *consolePart) redirect(root string) http.HandlerFunc {
	return func(w http.ResponseWriter, q *http.Request) {
		if c.mode == console.Off || (q.Method != http.MethodGet && q.Method != http.MethodHead) {
			http.NotFound(w, q)
			return
		}

		w.Header().Set("Location", root+console.Path)
		w.WriteHeader(http.StatusFound)
	}
}

// announce logs the console's address, if it has one.
func (c *consolePart) announce(log *slog.Logger, listeners []string) {
	if address := c.url(listeners); address != "" {
		log.Info("serving the web console", "url", address)
	}
}

// url returns the console's address on the first of the listeners that a browser can reach, or "".
func (c *consolePart) url(listeners []string) string {
	if c.mode == console.Off {
		return ""
	}
	for _, listener := range listeners {
		u, err := url.Parse(listener)
		if err != nil || u.Scheme != "http" && u.Scheme != "https" {
			continue
		}
		if u.Hostname() == "" || net.ParseIP(u.Hostname()).IsUnspecified() {
			u.Host = net.JoinHostPort("localhost", u.Port())
		}
		u.Path = console.Path
		return u.String()
	}
	return ""
}
