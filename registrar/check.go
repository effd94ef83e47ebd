package registrar

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"net/url"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/base/redact"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/consuldef"
)

// CheckConfig configures a health check. Exactly one of HTTP, TCP, UDP, GRPC, Exec, TTL, Container
// and Alias must be set. Slices and maps are behind pointers so that the type stays comparable.
type CheckConfig struct {
	// HTTP is a URL or a path. A path is requested from the service's own address, on the port
	// named "http" or on its only port.
	HTTP string `yaml:"http"`
	// TCP is host:port, or the name or number of one of the service's ports.
	TCP string `yaml:"tcp"`
	// TTL makes this a check whose status the service reports itself. Each report is valid for TTL.
	TTL time.Duration `yaml:"ttl"`
	// ID names the check and must be a DNS label. The default is the check's kind.
	ID       string        `yaml:"id"`
	Interval time.Duration `yaml:"interval"`
	Timeout  time.Duration `yaml:"timeout"`
	Rise     int           `yaml:"rise"`
	Fall     int           `yaml:"fall"`

	// The fields UDP and GRPC have the same syntax as the field TCP. GRPC may also end in
	// "/SERVICE" to name the gRPC service to check.
	UDP  string `yaml:"udp"`
	GRPC string `yaml:"grpc"`
	// Exec is a program and its arguments. The service must have TrustRoot.
	Exec *[]string `yaml:"exec"`
	// WarnCodes lists the exit codes with which Exec warns, such as 1 for a Nagios plugin. Any other
	// code but 0 fails the check.
	WarnCodes *[]int `yaml:"warn_codes" json:",omitempty"`
	// Container is the name or ID of a container. The check follows the health that the container
	// engine reports for it.
	Container string `yaml:"container"`
	// Alias names the service (such as "db" or "db.shop") or the instance (such as "db/h1-db")
	// whose health the check follows. For a service on this host, Alias may also be the original
	// name or ID, before its conversion to a DNS label.
	Alias string `yaml:"alias"`

	// Damp is how long a check that keeps changing status must pass continuously before it counts
	// as healthy. Zero disables damping.
	Damp time.Duration `yaml:"damp"`
	// Initial is the status before the first result: passing, warning or critical (the default).
	Initial string `yaml:"initial"`

	// The following fields are documented in registry.CheckOptions.
	Method    string             `yaml:"method"`
	Headers   *map[string]string `yaml:"headers"`
	Send      string             `yaml:"send"`
	Redirects bool               `yaml:"redirects"`
	HideBody  bool               `yaml:"hide_body" json:",omitempty"`
	Expect    *ExpectConfig      `yaml:"expect"`
	TLS       *registry.CheckTLS `yaml:"tls"`
	// StoreBody is documented in registry.CheckOptions. In a file, "hide_body: false" sets it.
	StoreBody bool `yaml:"-" json:",omitempty"`
	// NoRedirects is documented in registry.CheckOptions. In a file, "redirects: false" sets it.
	NoRedirects bool `yaml:"-" json:",omitempty"`

	// Registrant is the user who defined the check. The default is the service's registrant.
	Registrant string `yaml:"-" json:",omitempty"`
	// Remote is set if a client on another host or in a container chose the check's target. The
	// check may then not connect to this host's loopback addresses.
	Remote bool `yaml:"-" json:",omitempty"`
	// Consul is set by the sources that read Consul's definitions. Other programs leave it nil.
	Consul *consuldef.Check `yaml:"-" json:",omitempty"`
}

// ExpectConfig describes the response that makes a check pass.
type ExpectConfig struct {
	// Status lists codes such as 200 or 3xx.
	Status []string `yaml:"status"`
	// Body is a regular expression that the response must match.
	Body string `yaml:"body"`
}

// toCheck converts c to a Check. It adds the instance's address if c has only a path or a port.
func (c *CheckConfig) toCheck(in *registry.Instance) (ch registry.Check, err error) {
	ch = registry.Check{
		ID: c.ID, TTL: c.TTL, Interval: c.Interval, Timeout: c.Timeout, Rise: c.Rise, Fall: c.Fall, Damp: c.Damp, Options: c.options(),
		Remote: c.Remote,
	}
	if c.Consul != nil {
		ch.Consul, ch.WarnAfter = true, c.Consul.WarnAfter
	}
	given := 0
	for kind, yes := range map[registry.CheckKind]bool{
		registry.CheckHTTP: c.HTTP != "", registry.CheckTCP: c.TCP != "",
		registry.CheckUDP: c.UDP != "", registry.CheckGRPC: c.GRPC != "",
		registry.CheckExec: c.Exec != nil, registry.CheckTTL: c.TTL != 0,
		registry.CheckContainer: c.Container != "", registry.CheckAlias: c.Alias != "",
	} {
		if yes {
			ch.Kind, given = kind, given+1
		}
	}
	if given != 1 {
		return ch, fmt.Errorf("the check sets %d of the fields http, tcp, udp, grpc, exec, ttl, container and alias: specify exactly one", given)
	}
	if ch.Kind == registry.CheckTTL && (c.Interval != 0 || c.Timeout != 0) {
		return ch, errors.New("ttl: interval and timeout do not apply to a ttl check: remove them")
	}
	if ch.Target, err = c.target(in); err != nil {
		return ch, fmt.Errorf("%s: %w", ch.Kind, err)
	}
	switch strings.ToLower(c.Initial) {
	case "passing":
		ch.Initial = registry.StatusPassing
	case "warning":
		ch.Initial = registry.StatusWarning
	case "critical", "":
	default:
		return ch, fmt.Errorf("initial: %q is unknown: use passing, warning or critical", c.Initial)
	}
	ch.Normalize()
	return ch, nil
}

// validateCheck is like Check.Validate, but its error omits credentials in the check's target.
func validateCheck(ch registry.Check) error {
	err := ch.Validate()
	shown := redact.URL(ch.Target)
	if err == nil || shown == ch.Target {
		return err
	}
	ch.Target = shown
	if err = ch.Validate(); err != nil {
		return err
	}
	return fmt.Errorf("%s: %w: %q has characters that are not allowed: percent-encode them",
		ch.Kind, registry.ErrInvalid, shown)
}

// options returns the check's options, or nil if none is set.
func (c *CheckConfig) options() *registry.CheckOptions {
	o := registry.CheckOptions{
		Method: strings.ToUpper(c.Method), Send: c.Send, Redirects: c.Redirects, TLS: c.TLS,
		HideBody: c.HideBody, StoreBody: c.StoreBody && c.HTTP != "", NoRedirects: c.NoRedirects && c.HTTP != "",
	}
	if c.Headers != nil {
		o.Headers = *c.Headers
	}
	if c.Expect != nil {
		o.Status, o.Body = c.Expect.Status, c.Expect.Body
	}
	if c.Exec != nil {
		o.Command = *c.Exec
	}
	if c.WarnCodes != nil && len(*c.WarnCodes) > 0 {
		o.WarnCodes = *c.WarnCodes
	}
	if reflect.ValueOf(o).IsZero() {
		return nil
	}
	return &o
}

func (c *CheckConfig) target(in *registry.Instance) (string, error) {
	switch {
	case strings.HasPrefix(c.HTTP, "/"):
		path, err := url.ParseRequestURI(c.HTTP)
		if err != nil {
			return "", fmt.Errorf("%q is not a path: use the form /path", redact.URL(c.HTTP))
		}
		scheme := "http"
		if c.TLS != nil {
			scheme = "https"
		}
		addr, err := portAddress(in, scheme, "tcp")
		return scheme + "://" + addr + path.RequestURI(), err
	case c.TCP != "":
		return portAddress(in, c.TCP, "tcp")
	case c.UDP != "":
		return portAddress(in, c.UDP, "udp")
	case c.GRPC != "":
		port, _, _ := strings.Cut(c.GRPC, "/")
		addr, err := portAddress(in, port, "tcp")
		return addr + c.GRPC[len(port):], err
	}
	return cmp.Or(c.HTTP, c.Container, c.Alias), nil
}

// portAddress returns host:port for a port's name or number. If the instance has only one port, under
// any number of names, a protocol name such as "http" also selects that port.
func portAddress(in *registry.Instance, name, proto string) (string, error) {
	if strings.Contains(name, ":") {
		return name, nil
	}
	name = strings.ToLower(name)
	var all []string
	for _, e := range in.Endpoints {
		if e.Proto != proto {
			continue
		}
		addr := net.JoinHostPort(e.Addr, strconv.FormatUint(uint64(e.Port), 10))
		if e.Name == name {
			return addr, nil
		}
		all = append(all, addr)
	}
	if i := slices.IndexFunc(all, func(addr string) bool { return strings.HasSuffix(addr, ":"+name) }); i >= 0 {
		return all[i], nil
	}
	if len(slices.Compact(all)) != 1 || !slices.Contains([]string{proto, "http", "https", "grpc"}, name) {
		return "", fmt.Errorf("no %s port is named %q: specify one of the service's ports, or a full address", proto, redact.URL(name))
	}
	return all[0], nil
}
