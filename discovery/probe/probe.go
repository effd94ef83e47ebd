package probe

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"regexp"
	"syscall"

	"github.com/musterhq/muster/internal/base/clip"
	"github.com/musterhq/muster/internal/base/redact"
	"github.com/musterhq/muster/internal/base/socket"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/sdk"
)

// MaxOutput is the maximum size of a probe's output in bytes.
const MaxOutput = 4 << 10

// Result is the outcome of one probe.
type Result struct {
	Status registry.Status
	// Output is the response or error text, in UTF-8 and at most MaxOutput bytes long.
	Output string
	// Answered means that the application or a script gave this result. It is unset if the connection
	// failed or the probe timed out, and matters only if Status is critical.
	Answered bool
	// Undecided means that the probe has no result yet. The check keeps its status and updates only
	// its output.
	Undecided bool
	// NotFound means that an alias check refers to a service that does not exist.
	NotFound bool
	// Drained means that all targets of an alias check are drained. That is no failure, so Status is
	// passing, but the check's instance is drained too.
	Drained bool
	// Refused means that nothing listens at the check's address. It is for a Config.Probe that finds
	// that out without a Prober.
	Refused bool
	// Changed, if set, receives a value when another probe would have a different result. That causes
	// an extra probe.
	Changed <-chan struct{}
}

// DrainedTarget returns the result of an alias check whose targets are all drained.
func DrainedTarget(target string) Result {
	return Result{Status: registry.StatusPassing, Drained: true, Output: target + " is drained"}
}

func failed(err error) Result {
	return Result{Status: registry.StatusCritical, Output: Clip(err.Error(), MaxOutput)}
}

// answered returns the result of a failure that the application has reported.
func answered(err error) Result {
	res := failed(err)
	res.Answered = true
	return res
}

// Clip truncates s to at most n bytes and removes invalid UTF-8.
func Clip(s string, n int) string { return clip.Valid(s, n) }

// A Prober runs single probes. The zero value is ready to use.
type Prober struct {
	// Dial replaces net.Dialer, for tests.
	Dial func(ctx context.Context, network, addr string) (net.Conn, error)
}

// maxResponse limits the bytes read from a response.
const maxResponse = 64 << 10

// attempt is one probe of a check. Its Options are never nil.
type attempt struct {
	registry.Check
	dial func(ctx context.Context, network, addr string) (net.Conn, error)
	tls  *tls.Config // nil without TLS settings

	evidence *evidence
}

// Probe makes one attempt of an http, tcp, udp, grpc or exec check, within ctx.
func (p *Prober) Probe(ctx context.Context, c registry.Check) Result {
	a := attempt{Check: c, dial: p.Dial, evidence: evidenceOf(ctx)}
	if a.Options == nil {
		a.Options = new(registry.CheckOptions)
	}
	if a.dial == nil {
		a.dial = (&net.Dialer{Control: a.prepareSocket}).DialContext
	}
	if t := a.Options.TLS; t != nil {
		var err error
		if a.tls, err = sdk.LoadTLS(t.CA, t.Cert, t.Key); err != nil {
			return failed(err)
		}
		a.tls.ServerName, a.tls.InsecureSkipVerify = t.ServerName, t.SkipVerify
	}
	switch c.Kind {
	case registry.CheckHTTP:
		return a.http(ctx)
	case registry.CheckTCP:
		return a.tcp(ctx)
	case registry.CheckUDP:
		return a.udp(ctx)
	case registry.CheckGRPC:
		res := a.grpc(ctx)
		res.Output = Clip(redact.Text(res.Output), MaxOutput)
		return res
	case registry.CheckExec:
		return a.exec(ctx)
	default:
		return failed(fmt.Errorf("%s checks are not probed", c.Kind))
	}
}

// prepareSocket runs after name resolution and before connecting.
func (a *attempt) prepareSocket(network, addr string, c syscall.RawConn) error {
	if err := a.checkAddr(network, addr, c); err != nil {
		return err
	}
	if a.Kind == registry.CheckTCP && a.Options.TLS == nil {
		return socket.HalfOpen(c)
	}
	return nil
}

// checkAddr rejects link-local addresses for confined checks, and loopback addresses for remote
// ones.
func (a *attempt) checkAddr(_, addr string, _ syscall.RawConn) error {
	// An address without a host, such as ":80", does not parse. It means this host.
	to, err := netip.ParseAddrPort(addr)
	switch ip := to.Addr().WithZone("").Unmap(); {
	case a.Confined && ip.IsLinkLocalUnicast():
		return errors.New("only a check from a local file may reach a link-local address")
	case a.Remote && (err != nil || ip.IsLoopback() || ip.IsUnspecified()):
		return errors.New("a check that was registered over the network may not reach the agent's loopback addresses")
	}
	return nil
}

func (a *attempt) matches(answer []byte) bool {
	if a.Options.Body == "" {
		return true
	}
	ok, err := regexp.Match(a.Options.Body, answer)
	return ok && err == nil
}

// explainTimeout replaces err with a plain message if ctx has timed out.
func explainTimeout(ctx context.Context, err error) error {
	if errors.Is(ctx.Err(), context.DeadlineExceeded) {
		return errors.New("no response within the timeout")
	}
	return err
}
