package registry

import (
	"cmp"
	"fmt"
	"net"
	"net/url"
	"strconv"
	"strings"
	"time"
)

// CheckKind is the type of a health check.
type CheckKind uint8

// The supported kinds of checks.
const (
	// CheckHTTP requests a URL. A 2xx status passes and 429 warns; any other status or a timeout is
	// critical.
	CheckHTTP CheckKind = iota + 1
	// CheckTCP passes if a TCP connection can be opened.
	CheckTCP
	// CheckTTL takes its status from reports by the service, and turns critical if no report
	// arrives within the TTL.
	CheckTTL
	// CheckUDP sends a datagram. It fails if the port is closed or an expected reply does not
	// arrive.
	CheckUDP
	// CheckGRPC calls the standard gRPC health service.
	CheckGRPC
	// CheckExec runs a command: exit code 0 passes, CheckOptions.WarnCodes warn, and any other is
	// critical.
	CheckExec
	// CheckContainer mirrors the health that a container's runtime reports.
	CheckContainer
	// CheckAlias mirrors the health of another service.
	CheckAlias
)

var checkKinds = [...]string{"http", "tcp", "ttl", "udp", "grpc", "exec", "container", "alias"}

func (k CheckKind) String() string {
	if k > 0 && int(k) <= len(checkKinds) {
		return checkKinds[k-1]
	}
	return fmt.Sprintf("check kind %d", uint8(k))
}

// The defaults that Check.Normalize fills in, and the shortest valid interval.
const (
	DefaultCheckInterval = 10 * time.Second
	DefaultCheckTimeout  = 5 * time.Second
	DefaultRise          = 2
	DefaultFall          = 3
	MinCheckInterval     = 100 * time.Millisecond
)

// Check defines one health check of an instance.
type Check struct {
	// ID is a DNS label that names the check within its instance. It defaults to the kind.
	ID   string
	Kind CheckKind
	// Target says what the check probes. Its form depends on Kind:
	//
	//   - http: a URL
	//   - tcp and udp: host:port
	//   - grpc: host:port[/service]
	//   - container: a container
	//   - alias: a service
	Target string
	// TTL is how long a report to a CheckTTL stays valid.
	TTL time.Duration
	// Interval is the time from the start of one probe to the start of the next. Timeout is the
	// time limit for one probe.
	Interval, Timeout time.Duration
	// Rise is the number of consecutive better results that are needed to improve the status. Fall
	// is the number of consecutive worse results that are needed to worsen it.
	Rise, Fall int
	// Damp delays the recovery of a flapping check. A check that turned critical three times in ten
	// minutes must stay healthy for this long before it counts as healthy again. It is off by
	// default, so that existing checks recover as fast as before.
	Damp time.Duration
	// Initial is the status before the first result. Anything but passing and warning means
	// critical.
	Initial Status
	// Confined restricts an untrusted check. Such a check may not run commands or follow redirects
	// to another address. It may not connect to link-local addresses, where cloud providers serve
	// credentials. Its output does not include response bodies.
	Confined bool
	// Remote marks a check that was defined by a client on another host or in a container. Such a
	// check may not connect to this host's loopback addresses, which that client cannot reach.
	Remote bool `json:",omitempty"`
	// Consul selects Consul's rules. Timeout may exceed Interval, and TTL may be as short as
	// MinCheckInterval. Rise counts passing and warning results, from the first result on. Fall
	// counts only critical results. A command's exit code 1 warns.
	Consul bool `json:",omitempty"`
	// WarnAfter applies if Consul is set. If it is positive, that many consecutive critical results
	// turn a passing check into a warning.
	WarnAfter int `json:",omitempty"`
	// Options holds the settings specific to Kind. It may be nil.
	Options *CheckOptions
}

// Normalize fills in the defaults. For ttl, container and alias checks, Rise and Fall default to 1.
func (c *Check) Normalize() {
	if c.ID == "" {
		c.ID = c.Kind.String()
	}
	if c.Kind == CheckTTL {
		c.Rise, c.Fall = max(1, c.Rise), max(1, c.Fall)
		return
	}
	// These kinds only read memory, so they can run every second.
	if c.Kind == CheckContainer || c.Kind == CheckAlias {
		c.Interval, c.Rise, c.Fall = cmp.Or(c.Interval, time.Second), cmp.Or(c.Rise, 1), cmp.Or(c.Fall, 1)
	}
	c.Interval = cmp.Or(c.Interval, DefaultCheckInterval)
	c.Timeout = cmp.Or(c.Timeout, min(DefaultCheckTimeout, c.Interval))
	c.Rise, c.Fall = cmp.Or(c.Rise, DefaultRise), cmp.Or(c.Fall, DefaultFall)
}

// Validate reports all invalid fields of a normalized check.
func (c *Check) Validate() error {
	var p problems
	p.label("id", c.ID, MaxLabel)
	switch c.Kind {
	case CheckHTTP:
		u, err := url.Parse(c.Target)
		switch {
		case err != nil || u.Host == "" || u.Scheme != "http" && u.Scheme != "https":
			p.add("http", fmt.Sprintf("%q is not a URL", clip(c.Target)), "use the form http://host:port/path")
		case u.User != nil:
			p.add("http", "contains a user name or password", "use a URL that needs no credentials")
		}
	case CheckExec:
		if c.Options == nil || len(c.Options.Command) == 0 || c.Options.Command[0] == "" {
			p.add("exec", "names no program", "use the form [/path/to/program, argument, …]")
		}
	case CheckContainer, CheckAlias:
		p.text(c.Kind.String(), c.Target, MaxText)
		if c.Target == "" {
			p.add(c.Kind.String(), "is empty", "specify a name")
		}
	case CheckTCP, CheckUDP, CheckGRPC:
		addr := c.Target
		if c.Kind == CheckGRPC {
			addr, _, _ = strings.Cut(addr, "/")
		}
		host, port, err := net.SplitHostPort(addr)
		n, perr := strconv.ParseUint(port, 10, 16)
		if err != nil || perr != nil || n == 0 || host == "" || strings.ContainsAny(host, "/ ") {
			p.add(c.Kind.String(), fmt.Sprintf("%q is not an address", clip(c.Target)), "use the form host:port")
		}
	case CheckTTL:
		if c.TTL < time.Second && (!c.Consul || c.TTL < MinCheckInterval) {
			p.add("ttl", fmt.Sprintf("%v is too short", c.TTL), "use at least 1s")
		}
	default:
		p.add("kind", c.Kind.String()+" is unknown", "use one of "+strings.Join(checkKinds[:], ", "))
	}
	if c.Options != nil {
		p.checkOptions(c.Kind, c.Options)
	}
	if c.Damp < 0 || c.Damp > time.Hour {
		p.add("damp", fmt.Sprintf("%v is out of range", c.Damp), "use 0s to 1h")
	}
	if c.Kind != CheckTTL {
		if c.Interval < MinCheckInterval {
			p.add("interval", fmt.Sprintf("%v is too short", c.Interval), fmt.Sprintf("use at least %v", MinCheckInterval))
		}
		if c.Timeout <= 0 || c.Timeout > c.Interval && !c.Consul {
			p.add("timeout", fmt.Sprintf("%v is out of range", c.Timeout), fmt.Sprintf("use a duration greater than 0 and no longer than the interval (%v)", c.Interval))
		}
	}
	if c.Rise < 1 || c.Rise > 100 {
		p.add("rise", fmt.Sprintf("%d is out of range", c.Rise), "use 1 to 100")
	}
	if c.Fall < 1 || c.Fall > 100 {
		p.add("fall", fmt.Sprintf("%d is out of range", c.Fall), "use 1 to 100")
	}
	return p.err()
}
