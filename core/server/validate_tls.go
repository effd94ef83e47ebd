package server

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/musterhq/muster/core/node/datadir"
	"github.com/musterhq/muster/core/pki"
	"github.com/musterhq/muster/internal/files/vfs"
)

// validateTLS returns the errors in the TLS settings.
func (c *Config) validateTLS() (errs []error) {
	for _, s := range c.tlsSides() {
		if len(s.secure) > 0 {
			errs = append(errs, s.cfg.Validate(s.prefix))
		}
	}
	if i := slices.IndexFunc(c.ListenClientURLs, isTLS); i >= 0 && !c.TLS.Used() {
		errs = append(errs, fmt.Errorf("--listen-client-urls: %s needs a certificate: set --cert-file and --key-file ('muster pki' creates them), or --auto-tls", c.ListenClientURLs[i]))
	}
	if i := slices.IndexFunc(c.ListenClientHTTPURLs, isTLS); i >= 0 && !c.TLS.Used() {
		errs = append(errs, fmt.Errorf("--listen-client-http-urls: %s needs a certificate: set --cert-file and --key-file, or --auto-tls", c.ListenClientHTTPURLs[i]))
	}
	if i := slices.IndexFunc(c.ListenPeerURLs, isTLS); i >= 0 && !c.PeerTLS.Used() {
		errs = append(errs, fmt.Errorf("--listen-peer-urls: %s needs a certificate: set --peer-cert-file and --peer-key-file ('muster pki' creates them), or --peer-auto-tls", c.ListenPeerURLs[i]))
	}
	if slices.ContainsFunc(c.ListenMetricsURLs, isTLS) && !c.TLS.Used() {
		errs = append(errs, errors.New("--listen-metrics-urls: client TLS key/cert (--cert-file, --key-file) must be provided for metrics secure url"))
	}
	return errs
}

// A tlsSide holds the TLS settings for either clients or peers. It also lists the listeners that
// the settings apply to, each formatted as "flag URL".
type tlsSide struct {
	prefix        string // flag name prefix
	cfg           *pki.Config
	plain, secure []string
}

func (c *Config) tlsSides() []tlsSide {
	sides := []tlsSide{{cfg: &c.TLS}, {prefix: "peer-", cfg: &c.PeerTLS}}
	for _, l := range []struct {
		side *tlsSide
		flag string
		urls []string
	}{
		{&sides[0], "--listen-client-urls", c.ListenClientURLs},
		{&sides[0], "--listen-client-http-urls", c.ListenClientHTTPURLs},
		{&sides[0], "--listen-metrics-urls", c.ListenMetricsURLs},
		{&sides[1], "--listen-peer-urls", c.ListenPeerURLs},
	} {
		for _, u := range l.urls {
			to := &l.side.plain
			if isTLS(u) {
				to = &l.side.secure
			}
			*to = append(*to, l.flag+" "+u)
		}
	}
	return sides
}

// setFlags returns the TLS flags that are set for this side.
func (s *tlsSide) setFlags() (flags []string) {
	for _, f := range []struct {
		name  string
		given bool
	}{
		{s.prefix + "cert-file", s.cfg.Cert != ""},
		{s.prefix + "key-file", s.cfg.Key != ""},
		{s.prefix + "auto-tls", s.cfg.Auto},
		{s.prefix + "client-cert-auth", s.cfg.ClientAuth},
		{s.prefix + "client-cert-optional", s.cfg.ClientOptional},
		{s.prefix + "trusted-ca-file", s.cfg.CA != ""},
		{cmp.Or(s.prefix, "client-") + "crl-file", s.cfg.CRL != ""},
		{cmp.Or(s.prefix, "client-") + "cert-allowed-cn", len(s.cfg.AllowedNames) > 0},
		{cmp.Or(s.prefix, "client-") + "cert-allowed-hostname", len(s.cfg.AllowedHosts) > 0},
	} {
		if f.given {
			flags = append(flags, "--"+f.name)
		}
	}
	return flags
}

// plaintextWarnings returns a warning for each TLS setting that a plaintext URL makes ineffective.
// As in etcd these are not errors, because a member that migrates from http to https temporarily
// has URLs of both kinds.
func (c *Config) plaintextWarnings() (warnings []string) {
	for _, s := range c.tlsSides() {
		switch given := s.setFlags(); {
		case len(s.secure) == 0 && len(given) > 0:
			warnings = append(warnings, fmt.Sprintf("%s: no effect on %s, which does not use TLS: change the URL to https://", strings.Join(given, ", "), strings.Join(s.plain, " and ")))
		case s.cfg.Verifies():
			open := slices.DeleteFunc(s.plain, func(l string) bool {
				return !strings.Contains(l, " http://") || strings.HasPrefix(l, "--listen-metrics-urls")
			})
			if len(open) > 0 {
				flag := s.prefix + "client-cert-auth"
				if !s.cfg.Demands() {
					flag = "client-cert-optional"
				}
				warnings = append(warnings, fmt.Sprintf("--%s: no effect on %s, which accepts connections without a certificate: change the URL to https://", flag, strings.Join(open, " and ")))
			}
		}
	}
	for _, l := range []struct {
		flag             string
		listen, announce []string
	}{
		{"--advertise-client-urls", c.ListenClientURLs, c.AdvertiseClientURLs},
		{"--initial-advertise-peer-urls", c.ListenPeerURLs, c.InitialAdvertisePeerURLs},
	} {
		plain := func(u string) bool { return !isTLS(u) }
		if i := slices.IndexFunc(l.announce, plain); i >= 0 && !slices.ContainsFunc(l.listen, plain) {
			warnings = append(warnings, fmt.Sprintf("%s: %s does not use TLS, but this member's listeners require TLS: change the URL to https://", l.flag, l.announce[i]))
		}
	}
	return warnings
}

// bootstrapErrors returns the problems that prevent bootstrapping a new cluster. An existing member
// logs them as warnings and keeps serving.
func (c *Config) bootstrapErrors() []error {
	errs := append(c.validateDiscovery(), c.ignoredFlagErrs...)
	for _, s := range c.tlsSides() {
		if err := s.cfg.Validate(s.prefix); err != nil && len(s.secure) == 0 {
			errs = append(errs, err)
		}
	}
	return errs
}

// FoundsNow reports whether starting with c would bootstrap a new cluster.
func (c *Config) FoundsNow() bool { return c.mayBootstrap() && !c.hasData() }

// hasData reports whether the data directory already holds a member.
func (c *Config) hasData() bool {
	where := Config{Name: c.Name, DataDir: c.DataDir}
	where.applyDefaults()
	return datadir.HasMember(vfs.OS(), where.DataDir)
}
