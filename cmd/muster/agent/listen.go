package agent

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"strings"
	"time"
)

// splitAddress reads host:port, unix:PATH, unix://PATH or an absolute path.
func splitAddress(address string) (network, rest string) {
	if path, ok := strings.CutPrefix(address, "unix:"); ok {
		return "unix", strings.TrimPrefix(path, "//")
	}
	if strings.HasPrefix(address, "/") {
		return "unix", address
	}
	return "tcp", strings.TrimPrefix(address, "http://")
}

// checkLocal refuses an address that other hosts could reach.
func checkLocal(flag, address string) error {
	network, rest := splitAddress(address)
	host, _, _ := net.SplitHostPort(rest)
	if ip, _ := netip.ParseAddr(host); network == "unix" || host == "localhost" || ip.IsLoopback() {
		return nil
	}
	return fmt.Errorf("--%s %q is not a loopback address: write 127.0.0.1:PORT or unix:PATH", flag, address)
}

// listen binds the address that a flag names. The shutdown closes the listener.
func (a *agent) listen(flag, address string) (net.Listener, error) {
	l, err := net.Listen(splitAddress(address))
	if err != nil {
		return nil, fmt.Errorf("--%s: %w", flag, err)
	}
	a.log.Info("listening", "for", flag, "address", l.Addr().String())
	a.onStop(func() error { l.Close(); return nil })
	return l, nil
}

// serveHTTP serves a listener from the moment that all parts have started.
func (a *agent) serveHTTP(ctx context.Context, l net.Listener, h http.Handler) {
	server := &http.Server{
		Handler: h, ReadHeaderTimeout: 5 * time.Second, BaseContext: func(net.Listener) context.Context { return ctx },
		ErrorLog: slog.NewLogLogger(a.log.Handler(), slog.LevelWarn),
	}
	a.serving = append(a.serving, func() {
		go func() {
			if err := server.Serve(l); !errors.Is(err, http.ErrServerClosed) {
				a.fail(err)
			}
		}()
		a.onStop(server.Close)
	})
}
