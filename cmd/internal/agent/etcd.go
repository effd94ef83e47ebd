package agent

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/cmd/internal/agent/etcdproxy"
	"github.com/musterhq/muster/cmd/internal/agent/inspectproxy"
	"github.com/musterhq/muster/cmd/internal/support/connect"
	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/core/pki"
	"github.com/musterhq/muster/internal/identity/binding"
	"github.com/musterhq/muster/internal/identity/certmetric"
)

// etcdPart serves etcd's API to the host's programs.
type etcdPart struct {
	listen, prefixes []string
	advertise        string
	maxRequestBytes  int
	tls              pki.Config
	// Set by `grpc-proxy start`, whose flags have etcd's names.
	asGRPCProxy bool
	metricsAddr string
}

func (p *etcdPart) declare(s *schema) {
	f := s.flags
	f.StringSliceVar(&p.listen, "etcd-listen", nil, "addresses on which to serve etcd's v3 API: "+
		"host:port or unix:PATH; an address other than loopback needs TLS and authentication, or --allow-insecure; "+
		"if the agent is enrolled or has --cert, it always needs --etcd-trusted-ca-file")
	f.StringSliceVar(&p.prefixes, "etcd-prefixes", nil, "key prefixes to cache in memory and on disk, for serializable reads that work while the cluster is unreachable; the agent must be allowed to read them")
	f.StringVar(&p.advertise, "etcd-advertise-client-url", "", "client URL to report in member lists, so that clients that sync their endpoints keep using the agent")
	f.IntVar(&p.maxRequestBytes, "etcd-max-request-bytes", 2<<20, "maximum size of a request to the etcd endpoint, in bytes; the members' --max-request-bytes also applies")
	f.StringVar(&p.tls.Cert, "etcd-cert-file", "", "certificate file that enables TLS on the etcd endpoint, except on addresses that begin with http:// (reloaded when the file changes)")
	f.StringVar(&p.tls.Key, "etcd-key-file", "", "private key file for the etcd endpoint's certificate")
	f.StringVar(&p.tls.CA, "etcd-trusted-ca-file", "", "CA file; clients of the etcd endpoint must present a certificate signed by one of these CAs")
	f.StringVar(&p.tls.CRL, "etcd-client-crl-file", "", "revocation list for the certificates of the etcd endpoint's clients")
}

// flagNames returns the name of the address flag and the prefix of the other flags.
func (p *etcdPart) flagNames() (listen, prefix string) {
	if p.asGRPCProxy {
		return "listen-addr", ""
	}
	return "etcd-listen", "etcd-"
}

func (p *etcdPart) validate(c *settings) error {
	listen, prefix := p.flagNames()
	needsAddress := p.tls.Used() || (len(p.prefixes) > 0 && c.enroll.stored == nil) // which has the socket
	switch {
	case len(p.listen) == 0 && (p.asGRPCProxy || needsAddress):
		return fmt.Errorf("the etcd endpoint is configured but has no listen address: add --%s 127.0.0.1:23790", listen)
	case p.tls.CA != "" && p.tls.Cert == "" && !p.tls.Auto:
		return fmt.Errorf("--%[1]strusted-ca-file needs TLS: specify --%[1]scert-file and --%[1]skey-file", prefix)
	case p.tls.CRL != "" && p.tls.CA == "":
		return fmt.Errorf("--%[1]sclient-crl-file has no effect without --%[1]strusted-ca-file", prefix)
	case p.maxRequestBytes < 1<<10:
		return fmt.Errorf("the etcd endpoint's maximum request size is %d bytes: use at least 1KiB", p.maxRequestBytes)
	}
	errs := []error{p.tls.Validate(prefix)}
	var plain []string
	for _, address := range p.listen {
		bare := strings.TrimPrefix(address, "https://")
		switch {
		case bare != address && !p.tls.Used():
			errs = append(errs, fmt.Errorf("--%s %q needs --%[3]scert-file and --%[3]skey-file", listen, address, prefix))
		case strings.HasPrefix(address, "http://") && p.tls.CA != "":
			errs = append(errs, fmt.Errorf("--%s %q would accept clients without the certificate that --%strusted-ca-file requires: use https://", listen, address, prefix))
		case slices.ContainsFunc(c.endpoints(), func(e string) bool { return sameSocket(bare, e) }):
			errs = append(errs, fmt.Errorf("--%s %q is also in --endpoints, so the agent would call itself: set --endpoints to the members' addresses", listen, address))
		case !p.asGRPCProxy && (c.access.Cert != "" || c.enroll.stored != nil) && p.tls.CA == "" && isExposed(address):
			errs = append(errs, fmt.Errorf("--%s %q would let other hosts reach the cluster without a client certificate: "+
				"use a loopback address, or add --%[3]strusted-ca-file with --%[3]scert-file and --%[3]skey-file",
				listen, address, prefix))
		case !p.tls.Used() || strings.HasPrefix(address, "http://"):
			plain = append(plain, address)
		}
	}
	useTLS := fmt.Sprintf("use https:// with --%[1]scert-file and --%[1]skey-file", prefix)
	return errors.Join(append(errs, c.checkPlain(listen, plain, useTLS))...)
}

// sameSocket reports whether the endpoint refers to the given listening address. It does not
// resolve host names.
func sameSocket(address, endpoint string) bool {
	normal := func(s string) string {
		_, s = splitAddress(strings.TrimSuffix(strings.TrimPrefix(s, "https://"), "/"))
		for _, host := range []string{"localhost:", "0.0.0.0:", "[::]:", ":"} {
			if port, ok := strings.CutPrefix(s, host); ok {
				return "127.0.0.1:" + port
			}
		}
		return s
	}
	return normal(address) == normal(endpoint)
}

func (p *etcdPart) start(ctx context.Context, a *agent) error {
	if a.cfg.dataDir != "" {
		if err := etcdproxy.RemoveUnused(a.cfg.dataDir, p.prefixes); err != nil {
			a.log.Warn("cannot remove the cache files of prefixes that are no longer configured", "error", err)
		}
	}
	if len(p.listen) == 0 && a.socket == nil {
		return nil
	}
	secure, err := p.serverTLS(ctx, a)
	if err != nil {
		return fmt.Errorf("cannot load the etcd endpoint's TLS files: %w", err)
	}
	proxy, err := etcdproxy.Open(ctx, etcdproxy.Config{
		Client: a.client, Prefixes: p.prefixes, Dir: a.cfg.dataDir, MaxStale: a.cfg.maxStale, AdvertiseURL: p.advertise,
		MaxRequestBytes: p.maxRequestBytes, Hosts: a.cfg.callers.hosts, Origins: a.cfg.callers.origins, Logger: a.log, Metrics: a.metrics,
		Budget: a.budget, Callers: a.callers, ListSelf: p.asGRPCProxy,
		Inspect: a.newInspectProxy(), Node: a.cfg.node, NodeAddr: a.nodeAddr,
	})
	if err != nil {
		return err
	}
	a.onStop(func() error { proxy.Close(); return nil })
	a.etcd = proxy
	if len(p.listen)+len(p.prefixes) == 0 {
		return nil
	}
	a.report(func() partStatus {
		s := etcdStatus(proxy.Status(), a.cfg.maxStale)
		p.checkTLS(&s)
		if a.needsLogins(p.tls, p.listen) && a.isAuthDisabled() {
			s.addProblem(false, "%v", access.ErrProxyAuthDisabled)
		}
		return s
	})
	if a.needsLogins(p.tls, p.listen) {
		// Ask now, because the first remote caller may come during an outage.
		a.spawn(ctx, func(ctx context.Context) error {
			if enabled, err := a.callers.AuthEnabled(ctx); err == nil && !enabled {
				a.log.Warn(access.ErrProxyAuthDisabled.Error())
			}
			return nil
		})
	}
	flag, _ := p.flagNames()
	for address, port := range p.ports(secure) {
		l, err := a.listen(flag, address)
		if err != nil {
			return err
		}
		port.AllowInsecure = a.cfg.allowInsecure
		if !p.asGRPCProxy { // which exists to lend its certificate
			port.LocalRefusal = a.lendingRefusal()
		}
		a.serving = append(a.serving, func() { proxy.Serve(l, port) }) //nolint:contextcheck // Close ends it
	}
	if p.metricsAddr != "" {
		bare := strings.TrimPrefix(p.metricsAddr, "https://")
		l, err := a.listen("metrics-addr", bare)
		if err != nil {
			return err
		}
		if bare != p.metricsAddr {
			if secure == nil {
				return errors.New("--metrics-addr with https needs --cert-file and --key-file")
			}
			l = tls.NewListener(l, secure)
		}
		a.serveHTTP(ctx, l, proxy.Monitoring())
	}
	return nil
}

// ports groups the listening addresses by socket. If a certificate is configured, a socket accepts
// unencrypted connections only if it is listed with http://.
func (p *etcdPart) ports(secure *tls.Config) map[string]etcdproxy.Port {
	ports := map[string]etcdproxy.Port{}
	for _, address := range p.listen {
		bare, plain := strings.CutPrefix(strings.TrimPrefix(address, "https://"), "http://")
		port := ports[bare]
		if plain || secure == nil {
			port.Plain = true
		} else {
			port.TLS = secure
		}
		ports[bare] = port
	}
	return ports
}

// serverTLS returns the endpoint's TLS configuration, or nil if TLS is not configured.
func (p *etcdPart) serverTLS(ctx context.Context, a *agent) (*tls.Config, error) {
	if !p.tls.Used() {
		return nil, nil
	}
	p.tls.Logger = a.log
	id, err := pki.Open(p.tls, "localhost", "127.0.0.1", "::1")
	if err != nil {
		return nil, err
	}
	a.followCertificates(ctx, id, p.tls.CA)
	secure := id.Server("http/1.1", "h2")
	current := secure.GetConfigForClient
	secure.GetConfigForClient = func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		t, err := current(hello)
		if err == nil && t.ClientAuth == tls.NoClientCert {
			// Clients cannot authenticate with a certificate here. Request one anyway, so that the
			// error message can name the certificate's user.
			t.ClientAuth = tls.RequestClientCert
		}
		return t, err
	}
	return secure, nil
}

// followCertificates publishes the expiry of a port's certificate and of the CAs in caFile, and
// closes the port's connections whose certificates are revoked.
func (a *agent) followCertificates(ctx context.Context, id *pki.Identity, caFile string) {
	a.certificates.Add(certmetric.Server, id.Leaf)
	a.certificates.Add(certmetric.CA, certmetric.CAFile(caFile))
	a.spawn(ctx, func(ctx context.Context) error { id.CloseRevoked(ctx); return nil })
}

// reload only validates the TLS files, because each handshake loads the current ones.
func (p *etcdPart) reload(part) (func(), error) { return nil, p.loadTLS() }

func (p *etcdPart) loadTLS() error {
	if p.tls.Cert == "" {
		return nil
	}
	files := p.tls
	files.Logger = slog.New(slog.DiscardHandler)
	if _, err := pki.Open(files); err != nil {
		return fmt.Errorf("cannot load the etcd endpoint's TLS files: %w", err)
	}
	return nil
}

// checkTLS adds the problems of the endpoint's TLS files to s.
func (p *etcdPart) checkTLS(s *partStatus) {
	if err := errors.Join(connect.CheckCertificate(p.tls.Cert, time.Now()), connect.CheckCAs(p.tls.CA, time.Now())); err != nil {
		for line := range strings.SplitSeq(err.Error(), "\n") {
			s.addProblem(true, "%s", line)
		}
	} else if err := p.loadTLS(); err != nil {
		s.addProblem(false, "%v; the previous files stay in use until a restart", err)
	}
}

func etcdStatus(s etcdproxy.Status, maxStale time.Duration) partStatus {
	out := partStatus{Name: "etcd", Details: s, Summary: fmt.Sprintf("watches: %d here, %d at the cluster; prefixes kept: %d", s.Watchers, s.ClusterWatches, len(s.Copies))}
	for _, c := range s.Copies {
		cause := strings.TrimSuffix(": "+c.Error, ": ")
		switch {
		case c.Forbidden:
			out.addProblem(false, "the agent's user may not read prefix %q, so its cache is not updated: grant read permission, or remove it from --etcd-prefixes; "+
				"an enrolled agent gets the role from 'muster ctl host-group grant GROUP --role ROLE', or outside a group from 'muster ctl token create --for agent --name NODE --role ROLE'", c.Prefix)
		case c.Revision == 0:
			out.addProblemFrom(causeConnection, false, "prefix %q has not been read yet%s", c.Prefix, cause)
		case c.Obsolete:
			out.addProblemFrom(causeConnection, false, "the cache of prefix %q is from before the cluster was restored or replaced, and is not used until the prefix has been reloaded", c.Prefix)
		case c.AgeSeconds > maxStale.Seconds():
			out.addProblemFrom(causeConnection, true, "the cache of prefix %q is %.0fs old, more than --max-stale: reads fail while the cluster is unreachable", c.Prefix, c.AgeSeconds)
		case c.AgeSeconds > 0:
			out.addProblemFrom(causeConnection, false, "the cache of prefix %q is %.0fs old%s", c.Prefix, c.AgeSeconds, cause)
		}
		if c.SaveError != "" {
			out.addProblem(false, "problem with the cache file of prefix %q: %s", c.Prefix, c.SaveError)
		}
	}
	if s.SaveError != "" {
		out.addProblem(false, "cached user accounts cannot be saved, so after a restart reads will fail until the cluster is reachable: %s", s.SaveError)
	}
	return out
}

func (a *agent) newInspectProxy() *inspectproxy.Proxy {
	return inspectproxy.New(inspectproxy.Config{
		Cluster: a.client.Conn().(binding.Conn), TLS: a.clientTLS, LimitGuesses: a.callers.LimitGuesses,
		Local: a.localToken,
	})
}
