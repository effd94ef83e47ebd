package server

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"net/url"
	"slices"
	"strings"

	"github.com/musterhq/muster/core/node/datadir"
	"github.com/musterhq/muster/core/pki"
	"github.com/musterhq/muster/internal/vfs"
)

// validateTLS reports what can't work.
func (c *Config) validateTLS() (errs []error) {
	for _, s := range c.tlsSides() {
		if len(s.secure) > 0 {
			errs = append(errs, s.cfg.Validate(s.prefix))
		}
	}
	if i := slices.IndexFunc(c.ListenClientURLs, secure); i >= 0 && !c.TLS.Used() {
		errs = append(errs, fmt.Errorf("--listen-client-urls: %s needs a certificate: give --cert-file and --key-file (muster pki makes them), or --auto-tls", c.ListenClientURLs[i]))
	}
	if i := slices.IndexFunc(c.ListenClientHTTPURLs, secure); i >= 0 && !c.TLS.Used() {
		errs = append(errs, fmt.Errorf("--listen-client-http-urls: %s needs a certificate: give --cert-file and --key-file, or --auto-tls", c.ListenClientHTTPURLs[i]))
	}
	if i := slices.IndexFunc(c.ListenPeerURLs, secure); i >= 0 && !c.PeerTLS.Used() {
		errs = append(errs, fmt.Errorf("--listen-peer-urls: %s needs a certificate: give --peer-cert-file and --peer-key-file (muster pki makes them), or --peer-auto-tls", c.ListenPeerURLs[i]))
	}
	if slices.ContainsFunc(c.ListenMetricsURLs, secure) && !c.TLS.Used() {
		errs = append(errs, errors.New("--listen-metrics-urls: client TLS key/cert (--cert-file, --key-file) must be provided for metrics secure url"))
	}
	return errs
}

// tlsSide is one of the two kinds of connections, with the settings of TLS for it and the listeners that they are for, each as its
// flag and URL.
type tlsSide struct {
	prefix        string // of the flags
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
			if secure(u) {
				to = &l.side.secure
			}
			*to = append(*to, l.flag+" "+u)
		}
	}
	return sides
}

// given are the flags that say something about TLS on this side.
func (s *tlsSide) given() (flags []string) {
	for _, f := range []struct {
		name  string
		given bool
	}{
		{s.prefix + "cert-file", s.cfg.Cert != ""},
		{s.prefix + "key-file", s.cfg.Key != ""},
		{s.prefix + "auto-tls", s.cfg.Auto},
		{s.prefix + "client-cert-auth", s.cfg.ClientAuth},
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

// plainAfterAll says where TLS was asked for and isn't spoken. etcd warns of it, too: a member that is on its way from http to https
// has both for a while.
func (c *Config) plainAfterAll() (warnings []string) {
	for _, s := range c.tlsSides() {
		switch given := s.given(); {
		case len(s.secure) == 0 && len(given) > 0:
			warnings = append(warnings, fmt.Sprintf("%s: no effect on %s, which is without TLS: write https:// there", strings.Join(given, ", "), strings.Join(s.plain, " and ")))
		case s.cfg.Demands():
			open := slices.DeleteFunc(s.plain, func(l string) bool {
				return !strings.Contains(l, " http://") || strings.HasPrefix(l, "--listen-metrics-urls")
			})
			if len(open) > 0 {
				warnings = append(warnings, fmt.Sprintf("--%sclient-cert-auth: no effect on %s, where anybody is let in without a certificate: write https:// there", s.prefix, strings.Join(open, " and ")))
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
		plain := func(u string) bool { return !secure(u) }
		if i := slices.IndexFunc(l.announce, plain); i >= 0 && !slices.ContainsFunc(l.listen, plain) {
			warnings = append(warnings, fmt.Sprintf("%s: %s is without TLS, which this member demands: write https:// there", l.flag, l.announce[i]))
		}
	}
	return warnings
}

// doubts are reasons to refuse a new cluster. One that served before goes on serving, and its log has them as warnings.
func (c *Config) doubts() []error {
	errs := append(c.validateFounders(), c.ignored...)
	for _, s := range c.tlsSides() {
		if err := s.cfg.Validate(s.prefix); err != nil && len(s.secure) == 0 {
			errs = append(errs, err)
		}
	}
	if open := c.Exposed(); len(open) > 0 && !c.AllowInsecure {
		errs = append(errs, fmt.Errorf("%s: whoever reaches that address could read and write everything: use https with certificates "+
			"('muster pki init' and 'muster pki issue' make them), listen on 127.0.0.1, or say --allow-insecure", strings.Join(open, " and ")))
	}
	return errs
}

// FoundsNow tells that this start would found a cluster.
func (c *Config) FoundsNow() bool { return c.founds() && !c.served() }

// served tells that a member has run in the data directory.
func (c *Config) served() bool {
	where := Config{Name: c.Name, DataDir: c.DataDir}
	where.fill()
	return datadir.HasMember(vfs.OS(), where.DataDir)
}

// Exposed lists what listens beyond this machine without TLS, each URL with its flag. Metrics don't count: they tell
// how a member fares and nothing of what it stores.
func (c *Config) Exposed() (open []string) {
	for _, l := range []struct {
		flag string
		urls []string
	}{{"--listen-client-urls", c.ListenClientURLs}, {"--listen-client-http-urls", c.ListenClientHTTPURLs}, {"--listen-peer-urls", c.ListenPeerURLs}} {
		for _, s := range l.urls {
			if !secure(s) && !onThisMachine(s) {
				open = append(open, l.flag+" "+s)
			}
		}
	}
	return open
}

var errAnybody = errors.New("--client-cert-auth: a new cluster on a network has to know who its clients are: give it, and --trusted-ca-file, " +
	"or --initial-root-password-file, or say --allow-insecure")

// checkFounding refuses to found a cluster on a network whose clients would be let in whoever they are: that is
// errAnybody, which --allow-insecure makes a warning. One that was founded otherwise, or before this rule, goes on.
func (c *Config) checkFounding() error {
	if !c.FoundsNow() {
		return nil
	}
	if c.InitialRootPasswordFile != "" {
		_, err := c.rootPassword()
		return err
	}
	urls := slices.Concat(c.ListenClientURLs, c.ListenClientHTTPURLs)
	if slices.ContainsFunc(urls, func(s string) bool { return !onThisMachine(s) && !(secure(s) && c.TLS.Demands()) }) {
		return errAnybody
	}
	return nil
}

// onThisMachine tells that nobody else reaches a listener.
func onThisMachine(s string) bool {
	u, err := url.Parse(s)
	if err != nil || strings.HasPrefix(u.Scheme, "unix") || u.Hostname() == "localhost" {
		return true
	}
	ip := net.ParseIP(u.Hostname())
	return ip != nil && ip.IsLoopback()
}
