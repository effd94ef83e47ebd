package agent

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"strings"

	"github.com/spf13/pflag"

	"github.com/musterhq/muster/cmd/internal/agent/authcache"
	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/core/pki"
	"github.com/musterhq/muster/internal/base/httpx"
	"github.com/musterhq/muster/internal/identity/certclock"
	"github.com/musterhq/muster/internal/identity/certmetric"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/sdk"
)

// remoteAccess holds the rules for remote callers of the Consul port. See httpx.RemoteAddress.
type remoteAccess struct {
	tls        pki.Config
	networks   []string       // as given
	defaultFor []netip.Prefix // set by validate
}

func (r *remoteAccess) declare(f *pflag.FlagSet) {
	f.StringVar(&r.tls.Cert, "consul-cert-file", "", "certificate file that enables TLS on the addresses of --consul-listen, except those that begin with http:// or unix:")
	f.StringVar(&r.tls.Key, "consul-key-file", "", "private key file for --consul-cert-file")
	f.StringVar(&r.tls.CA, "consul-trusted-ca-file", "", "CA file; TLS clients of Consul's API must present a certificate signed by one of these CAs")
	f.StringVar(&r.tls.CRL, "consul-client-crl-file", "", "revocation list for the certificates of clients of Consul's API")
	f.StringSliceVar(&r.networks, "default-user-networks", nil,
		"networks, such as 172.17.0.0/16, whose requests to --consul-listen get --default-user, as those from loopback do")
}

func (r *remoteAccess) validate(c *settings, listen []string) error {
	errs := []error{r.tls.Validate("consul-")}
	fail := func(format string, args ...any) { errs = append(errs, fmt.Errorf(format, args...)) }
	switch {
	case r.tls.CA != "" && !r.tls.Used():
		fail("--consul-trusted-ca-file needs TLS: specify --consul-cert-file and --consul-key-file")
	case r.tls.CRL != "" && r.tls.CA == "":
		fail("--consul-client-crl-file has no effect without --consul-trusted-ca-file")
	case r.tls.Used() && !slices.ContainsFunc(listen, r.usesTLS):
		fail("--consul-cert-file is set, but no address would use it: add --consul-listen https://HOST:PORT")
	}
	var plain []string
	for _, address := range listen {
		network, bare := splitAddress(strings.TrimPrefix(address, "https://"))
		switch _, _, err := net.SplitHostPort(bare); {
		case network == "tcp" && err != nil:
			fail("--consul-listen %q is not an address: use the form 127.0.0.1:PORT or unix:PATH", address)
		case r.usesTLS(address) && !r.tls.Used():
			fail("--consul-listen %q needs --consul-cert-file and --consul-key-file", address)
		case !r.usesTLS(address):
			plain = append(plain, address)
		}
	}
	const useTLS = "use https:// with --consul-cert-file and --consul-key-file"
	errs = append(errs, c.checkPlain("consul-listen", plain, useTLS))
	r.defaultFor = nil
	for _, text := range r.networks {
		network, err := parseNetwork(text)
		if err != nil {
			fail("--default-user-networks %q is not a network: use the form 172.17.0.0/16", text)
		}
		r.defaultFor = append(r.defaultFor, network)
	}
	if len(r.networks) > 0 && c.callers.user == "" {
		fail("--default-user-networks has no effect without --default-user")
	}
	return errors.Join(errs...)
}

// parseNetwork parses a network in CIDR notation, or a single address.
func parseNetwork(text string) (netip.Prefix, error) {
	text = strings.TrimSpace(text)
	if ip, err := netip.ParseAddr(text); err == nil {
		return ip.Unmap().Prefix(ip.Unmap().BitLen())
	}
	return netip.ParsePrefix(text)
}

// usesTLS reports whether an address of --consul-listen is served with TLS.
func (r *remoteAccess) usesTLS(address string) bool {
	network, _ := splitAddress(address)
	return strings.HasPrefix(address, "https://") || r.tls.Used() && network == "tcp" && !strings.HasPrefix(address, "http://")
}

// loadTLS returns nil if TLS is not configured.
func (r *remoteAccess) loadTLS(log *slog.Logger) (*pki.Identity, error) {
	if !r.tls.Used() {
		return nil, nil
	}
	cfg := r.tls
	cfg.Logger = log
	id, err := pki.Open(cfg)
	if err != nil {
		return nil, fmt.Errorf("cannot load the TLS files of --consul-listen: %w", err)
	}
	return id, nil
}

// serverTLS returns a configuration that follows changes of the files, or nil without TLS.
func (r *remoteAccess) serverTLS(ctx context.Context, a *agent) (*tls.Config, error) {
	id, err := r.loadTLS(a.log)
	if id == nil {
		return nil, err
	}
	a.followCertificates(ctx, id, r.tls.CA)
	return id.Server("http/1.1"), nil
}

// report adds the problems of remote callers to the agent's status.
func (r *remoteAccess) report(a *agent, listen []string) {
	if !r.tls.Used() && !slices.ContainsFunc(listen, isExposed) {
		return
	}
	summary := "TLS"
	if slices.ContainsFunc(listen, func(address string) bool { return isExposed(address) && !r.usesTLS(address) }) {
		summary = "open to the network without TLS"
		a.log.Warn("serving Consul's API to the network without TLS, because of --allow-insecure")
	}
	certificate := certmetric.ChainFile(r.tls.Cert)
	a.report(func() partStatus {
		s := partStatus{Name: "consul-port", Summary: summary}
		if c := certificate(); c != nil && certclock.Now().After(c.NotAfter) {
			s.addProblem(true, "the certificate of --consul-listen has expired: replace %s", r.tls.Cert)
		}
		if a.needsLogins(r.tls, listen) && a.isAuthDisabled() {
			s.addProblem(false, "%v", errConsulAuthDisabled)
		}
		return s
	})
}

var errConsulAuthDisabled = access.AuthDisabled("the Consul port", "agent", "consul-trusted-ca-file")

// getsDefaultUser reports whether the request acts as the default user if it has no credentials.
// The probes of remote callers' checks never do, although they come from an agent's address.
func (r *remoteAccess) getsDefaultUser(q *http.Request) bool {
	ip, remote := httpx.RemoteAddress(q)
	return !remote || q.Header.Get(httpx.RemoteProbeHeader) == "" && slices.ContainsFunc(r.defaultFor, func(p netip.Prefix) bool { return p.Contains(ip) })
}

// admitter returns the function for consul.Config.Admit. It decides for each request, because the
// agent starts without waiting for the cluster, and authentication can be disabled at any time.
func (r *remoteAccess) admitter(c *authcache.Callers, allowInsecure bool) func(*http.Request) (bool, error) {
	return func(q *http.Request) (bool, error) {
		ip, remote := httpx.RemoteAddress(q)
		if !remote {
			return false, nil
		}
		ctx := q.Context()
		if certified := q.TLS != nil && len(q.TLS.VerifiedChains) > 0; !certified && !allowInsecure {
			if enabled, err := c.AuthEnabled(ctx); !enabled {
				refusal := httpx.Errorf(http.StatusForbidden, "Permission denied: %v", errConsulAuthDisabled)
				return true, cmp.Or(err, refusal)
			}
		}
		// As in Consul, this route needs no credentials: containers poll it at startup. Its answer
		// shows whether a password is right, so the limit on guesses applies to it too.
		cl, public := authcache.CallerOf(ctx), q.URL.Path == "/v1/status/leader"
		if public && !cl.SentPassword() {
			return true, nil
		}
		// Any user is admitted. The route checks that user's permissions.
		switch err := c.MayReadFrom(ctx, ip, registry.Prefix); {
		case public && !errors.Is(err, authcache.ErrGuessing):
		case errors.Is(err, sdk.ErrUnauthenticated) && cl.IsAnonymous():
			return true, httpx.Errorf(http.StatusForbidden, "ACL not found: send NAME:PASSWORD of a Muster user as the token, "+
				"or start the agent with --default-user and a --default-user-networks that includes %s", ip)
		case !errors.Is(err, sdk.ErrPermissionDenied):
			return true, err
		}
		return true, nil
	}
}
