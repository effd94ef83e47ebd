package server

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"math"
	"net"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/musterhq/muster/core/authn"
	"github.com/musterhq/muster/core/ops"
	"github.com/musterhq/muster/internal/base/parse"
)

// Validate returns an error that lists every invalid setting, with the flag's name and a remedy.
func (c *Config) Validate() error {
	var errs []error
	bad := func(flag, format string, a ...any) {
		errs = append(errs, fmt.Errorf("--%s: "+format, append([]any{flag}, a...)...))
	}
	if c.Name == "" {
		bad("name", "is empty: specify a name for this member")
	}
	if strings.ContainsAny(c.Name, "=,") {
		bad("name", "%q contains '=' or ',', which --initial-cluster uses as separators: choose another name", c.Name)
	}
	for _, l := range []struct {
		flag string
		urls []string
		must bool
	}{
		{"listen-client-urls", c.ListenClientURLs, true},
		{"listen-peer-urls", c.ListenPeerURLs, true},
		{"listen-client-http-urls", c.ListenClientHTTPURLs, false},
		{"advertise-client-urls", c.AdvertiseClientURLs, false},
		{"initial-advertise-peer-urls", c.InitialAdvertisePeerURLs, false},
		{"listen-metrics-urls", c.ListenMetricsURLs, false},
	} {
		if l.must && len(l.urls) == 0 {
			bad(l.flag, "is empty: specify at least one URL, such as http://127.0.0.1:2379")
		}
		for _, u := range l.urls {
			// An advertised client URL may have port 0, which applyDefaults replaces with the
			// assigned port.
			given := l.flag == "advertise-client-urls" && strings.HasSuffix(u, ":0")
			if err := checkURL(u, given || strings.HasPrefix(l.flag, "listen-")); err != nil {
				bad(l.flag, "%w", err)
			}
		}
	}
	if len(c.AdvertiseClientURLs) == 0 && anyWildcard(c.ListenClientURLs) {
		bad("advertise-client-urls", "is needed when --listen-client-urls listens on every address: set it to a URL that clients can reach")
	}
	if len(c.InitialAdvertisePeerURLs) == 0 && anyWildcard(c.ListenPeerURLs) {
		bad("initial-advertise-peer-urls", "is needed when --listen-peer-urls listens on every address: set it to a URL that the other members can reach")
	}
	if both := commonURL(c.ListenClientURLs, c.ListenPeerURLs); both != "" {
		bad("listen-peer-urls", "%s is also in --listen-client-urls: clients and peers need separate ports", both)
	}
	for _, l := range [][]string{c.ListenClientURLs, c.ListenPeerURLs} {
		if both := commonURL(l, c.ListenClientHTTPURLs); both != "" {
			bad("listen-client-http-urls", "%s is already used by another listener: choose another port", both)
		}
		if both := commonURL(l, c.ListenMetricsURLs); both != "" {
			bad("listen-metrics-urls", "%s is already used by another listener: choose another port", both)
		}
	}
	if c.InitialClusterState != "new" && c.InitialClusterState != "existing" {
		bad("initial-cluster-state", "%q is neither \"new\" nor \"existing\"", c.InitialClusterState)
	}
	errs = append(errs, c.validateTLS()...)
	errs = append(errs, c.validateExposure()...)
	errs = append(errs, c.validateCluster()...)
	errs = append(errs, c.validateLimits()...)
	errs = append(errs, c.logSettings().Validate())
	errs = append(errs, c.validateJoin()...)
	errs = append(errs, c.validateHold())
	if c.FoundsNow() {
		errs = append(errs, c.bootstrapErrors()...)
	}
	return errors.Join(errs...)
}

func (c *Config) validateCluster() []error {
	if c.InitialCluster == "" {
		return nil
	}
	members, err := parseCluster(c.InitialCluster)
	if err != nil {
		return []error{fmt.Errorf("--initial-cluster: %w", err)}
	}
	own, ok := members[c.Name]
	if !ok {
		return []error{fmt.Errorf("--initial-cluster: this member's name %q is not listed: add %s=<its peer URL>, or set --name to one of %s",
			c.Name, c.Name, strings.Join(slices.Sorted(maps.Keys(members)), ", "))}
	}
	if len(c.InitialAdvertisePeerURLs) > 0 && !slices.Equal(slices.Sorted(slices.Values(own)), slices.Sorted(slices.Values(c.InitialAdvertisePeerURLs))) {
		return []error{fmt.Errorf("--initial-cluster: lists %s=%s, but --initial-advertise-peer-urls is %s: use the same URLs in both flags",
			c.Name, strings.Join(own, ","), strings.Join(c.InitialAdvertisePeerURLs, ","))}
	}
	seen := map[string]string{}
	for name, urls := range members {
		for _, u := range urls {
			if err := checkURL(u, false); err != nil {
				return []error{fmt.Errorf("--initial-cluster: %s=%w", name, err)}
			}
			if other, dup := seen[u]; dup && other != name {
				return []error{fmt.Errorf("--initial-cluster: %s is listed for both %s and %s: each member needs its own URL", u, other, name)}
			}
			seen[u] = name
		}
	}
	return nil
}

// maxProgressInterval is the longest allowed interval between watch progress notifications. It is
// long enough for any use and far from overflowing a time.Duration.
const maxProgressInterval = 365 * 24 * time.Hour

func (c *Config) validateLimits() []error {
	var errs []error
	bad := func(flag, format string, a ...any) {
		errs = append(errs, fmt.Errorf("--%s: "+format, append([]any{flag}, a...)...))
	}
	if c.HeartbeatInterval <= 0 {
		bad("heartbeat-interval", "must be above 0")
	}
	if c.ElectionTimeout < 5*c.HeartbeatInterval {
		bad("election-timeout", "%v is less than five heartbeat intervals (%v): raise it, or lower --heartbeat-interval", c.ElectionTimeout, c.HeartbeatInterval)
	}
	if c.ElectionTimeout > 50*time.Second {
		bad("election-timeout", "%v is too long: use at most 50000 milliseconds", c.ElectionTimeout)
	}
	if c.HistoryRetention < 0 {
		bad("history-retention", "must not be negative: use a time such as 30d")
	}
	if c.QuotaBackendBytes < 0 {
		bad("quota-backend-bytes", "must not be negative: use 0 to keep the cluster's current quota")
	}
	// Members cannot decode cluster settings that exceed the following limits.
	if c.MaxTxnOps > math.MaxInt32 {
		bad("max-txn-ops", "%d is above %d", c.MaxTxnOps, math.MaxInt32)
	}
	if c.MaxRequestBytes > 64<<20 {
		bad("max-request-bytes", "%d is above 64 MiB", c.MaxRequestBytes)
	}
	if c.MaxLearners > math.MaxInt32 {
		bad("max-learners", "%d is above %d", c.MaxLearners, math.MaxInt32)
	}
	if i := c.WatchProgressNotifyInterval; i < 0 || i > maxProgressInterval {
		bad("watch-progress-notify-interval", "%v is not between 0 and %v", i, maxProgressInterval)
	}
	if c.KeepaliveMinTime < 0 || c.KeepaliveInterval < 0 || c.KeepaliveTimeout < 0 {
		bad("grpc-keepalive-interval", "this flag (set to %v), --grpc-keepalive-min-time and --grpc-keepalive-timeout must not be negative", c.KeepaliveInterval)
	}
	if c.MaxConcurrentStreams == 0 {
		bad("max-concurrent-streams", "must be above 0")
	}
	if c.MaxPendingRequests == 0 || c.MaxPendingRequests > 1<<20 {
		bad("max-pending-requests", "%d is not between 1 and %d", c.MaxPendingRequests, 1<<20)
	}
	if c.Metrics != "basic" && c.Metrics != "extensive" {
		bad("metrics", "%q is neither \"basic\" nor \"extensive\"", c.Metrics)
	}
	if c.BcryptCost < authn.MinCost || c.BcryptCost > authn.MaxCost {
		bad("bcrypt-cost", "%d is not between %d and %d", c.BcryptCost, authn.MinCost, authn.MaxCost)
	}
	if c.AuthTokenTTL == 0 || c.AuthTokenTTL > math.MaxInt32 {
		bad("auth-token-ttl", "%d is not between 1 and %d seconds", c.AuthTokenTTL, math.MaxInt32)
	}
	if _, err := c.retention(); err != nil {
		errs = append(errs, err)
	}
	if c.EnableDistributedTracing {
		if _, _, err := net.SplitHostPort(c.Traces.Collector); err != nil {
			bad("distributed-tracing-address", "%q is not host:port, such as localhost:4317", c.Traces.Collector)
		}
		if n := c.Traces.PerMillion; n < 0 || n > ops.MaxPerMillion {
			bad("distributed-tracing-sampling-rate", "%d is not between 0 and %d", n, ops.MaxPerMillion)
		}
	}
	return errs
}

// Retention is the amount of history that automatic compaction keeps. The zero value keeps all.
type Retention struct {
	Period    time.Duration
	Revisions int64
	Auto      bool // compact only when the store fills
}

func (c *Config) retention() (r Retention, err error) {
	text := cmp.Or(strings.TrimSpace(c.AutoCompactionRetention), "0")
	n, numErr := strconv.ParseInt(text, 10, 64)
	if initial := strings.TrimSpace(c.InitialAutoCompactionRetention); initial != "" && initial != "0" && !isAuto(initial) {
		return r, fmt.Errorf("--initial-auto-compaction-retention: %q is neither auto nor 0: for any other retention, use --auto-compaction-retention", initial)
	}
	if isAuto(text) {
		r.Auto, text, n, numErr = true, "0", 0, nil // "auto" is valid in both compaction modes
	}
	switch c.AutoCompactionMode {
	case "revision":
		if numErr != nil || n < 0 {
			return r, fmt.Errorf("--auto-compaction-retention: %q is not valid in revision mode: specify a number of revisions, or auto", text)
		}
		r.Revisions = n
	case "periodic", "":
		if numErr == nil {
			if n < 0 || n > int64(math.MaxInt64/time.Hour) {
				return r, fmt.Errorf("--auto-compaction-retention: %q hours is out of range: use 0 to keep all history", text)
			}
			r.Period = time.Duration(n) * time.Hour
		} else if r.Period, err = parse.Duration(text); err != nil || strings.Trim(text, ".0123456789") == "" {
			return r, fmt.Errorf("--auto-compaction-retention: %q is not valid: specify a whole number of hours, a duration such as 30m, or auto", text)
		}
		if r.Period < 0 {
			return r, fmt.Errorf("--auto-compaction-retention: %q is negative", text)
		}
	default:
		return r, fmt.Errorf("--auto-compaction-mode: %q is neither \"periodic\" nor \"revision\"", c.AutoCompactionMode)
	}
	return r, nil
}

// CheckPeerURL returns an error if s is not a valid advertised peer URL.
func CheckPeerURL(s string) error { return checkURL(s, false) }

// checkURL returns an error if the URL s cannot be dialled. If listen is true, it checks instead
// that a server can listen on s.
func checkURL(s string, listen bool) error {
	if advice := parse.FullWidth(s); advice != "" && strings.HasPrefix(s, "http") {
		return fmt.Errorf("%q is not a URL: %s", s, advice)
	}
	if _, rest, _ := strings.Cut(s, "://"); strings.HasPrefix(s, "http") && strings.Count(rest, ":") > 1 && !strings.Contains(rest, "[") {
		return fmt.Errorf("%q: an IPv6 address must be in brackets: use the form http://[::1]:2379", s)
	}
	u, err := url.Parse(s)
	if err != nil || u.Scheme == "" || !strings.Contains(s, "://") {
		return fmt.Errorf("%q is not a URL: use the form http://host:port", s)
	}
	switch u.Scheme {
	case "http", "https":
	case "unix", "unixs":
		if u.Host+u.Path == "" {
			return fmt.Errorf("%q has no socket path: use the form unix:///path/to/socket", s)
		}
		return nil
	default:
		return fmt.Errorf("%q: scheme %q is not supported: use http, https, unix or unixs", s, u.Scheme)
	}
	host, port, err := net.SplitHostPort(u.Host)
	if err != nil {
		return fmt.Errorf("%q has no port: use the form http://host:port", s)
	}
	if p, err := strconv.ParseUint(port, 10, 16); err != nil || p == 0 && !listen {
		return fmt.Errorf("%q: %q is not a port", s, port)
	}
	if u.Path != "" && u.Path != "/" || u.RawQuery != "" || u.User != nil {
		return fmt.Errorf("%q has more than a host and a port: use the form http://host:port", s)
	}
	// A host name could resolve to a different address after a restart. etcd also rejects all host
	// names except localhost.
	if listen && host != "" && host != "localhost" && net.ParseIP(strings.SplitN(host, "%", 2)[0]) == nil {
		return fmt.Errorf("%q: a listen URL must contain an IP address, not a host name", s)
	}
	return nil
}

func anyWildcard(urls []string) bool {
	for _, s := range urls {
		u, err := url.Parse(s)
		if err != nil {
			continue
		}
		if ip := net.ParseIP(u.Hostname()); strings.HasPrefix(u.Scheme, "http") && (u.Hostname() == "" || ip != nil && ip.IsUnspecified()) {
			return true
		}
	}
	return false
}

// commonURL returns a URL with a nonzero port that is in both lists, or "" if there is none.
func commonURL(a, b []string) string {
	for _, u := range a {
		if slices.Contains(b, u) && !strings.HasSuffix(u, ":0") {
			return u
		}
	}
	return ""
}

// parseCluster parses name=url,name=url. A name may be repeated to give a member several URLs.
func parseCluster(s string) (map[string][]string, error) {
	members := map[string][]string{}
	for part := range strings.SplitSeq(s, ",") {
		if part = strings.TrimSpace(part); part == "" {
			continue // trailing comma
		}
		name, u, ok := strings.Cut(part, "=")
		name, u = strings.TrimSpace(name), strings.TrimSpace(u)
		if !ok || name == "" || u == "" {
			return nil, fmt.Errorf("%q is not of the form name=url", part)
		}
		members[name] = append(members[name], normalizeURL(u))
	}
	return members, nil
}
