package probe

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"regexp"
	"strings"
	"syscall"

	"github.com/musterhq/muster/discovery"
	"github.com/musterhq/muster/internal/redact"
	"github.com/musterhq/muster/sdk"
)

// MaxOutput bounds what is kept of a probe's output.
const MaxOutput = 4 << 10

// Result is the outcome of one probe.
type Result struct {
	Status discovery.Status
	// Output is what the service or the attempt said, UTF-8, at most MaxOutput bytes.
	Output string
	// Undecided means that the probe can't tell yet. The check keeps its status, and only Output is taken.
	Undecided bool
	// NotFound means that the service which an alias check names does not exist.
	NotFound bool
}

func failed(err error) Result {
	return Result{Status: discovery.StatusCritical, Output: Clip(err.Error(), MaxOutput)}
}

// Clip makes s valid UTF-8 of at most n bytes.
func Clip(s string, n int) string {
	if len(s) > n {
		s = s[:n]
	}
	s = strings.ToValidUTF8(s, "")
	return s
}

// Prober makes single attempts over the network. The zero Prober is ready.
type Prober struct {
	// Dial replaces net.Dialer, for tests.
	Dial func(ctx context.Context, network, addr string) (net.Conn, error)
}

// maxAnswer bounds what is read of an answer.
const maxAnswer = 64 << 10

// attempt is one probe of a check. Its Options are never nil.
type attempt struct {
	discovery.Check
	dial func(ctx context.Context, network, addr string) (net.Conn, error)
	tls  *tls.Config // nil without TLS settings
}

// Probe makes one attempt of an http, tcp, udp, grpc or exec check, within ctx.
func (p *Prober) Probe(ctx context.Context, c discovery.Check) Result {
	a := attempt{Check: c, dial: p.Dial}
	if a.Options == nil {
		a.Options = new(discovery.CheckOptions)
	}
	if a.dial == nil {
		a.dial = (&net.Dialer{Control: a.permit}).DialContext
	}
	if t := a.Options.TLS; t != nil {
		var err error
		if a.tls, err = sdk.LoadTLS(t.CA, t.Cert, t.Key); err != nil {
			return failed(err)
		}
		a.tls.ServerName, a.tls.InsecureSkipVerify = t.ServerName, t.SkipVerify
	}
	switch c.Kind {
	case discovery.CheckHTTP:
		return a.http(ctx)
	case discovery.CheckTCP:
		return a.tcp(ctx)
	case discovery.CheckUDP:
		return a.udp(ctx)
	case discovery.CheckGRPC:
		res := a.grpc(ctx)
		res.Output = Clip(redact.Text(res.Output), MaxOutput)
		return res
	case discovery.CheckExec:
		return a.exec(ctx)
	default:
		return failed(fmt.Errorf("%s checks are not probed", c.Kind))
	}
}

// permit sees each address after its name is resolved and before anything is sent.
func (a *attempt) permit(_, addr string, _ syscall.RawConn) error {
	if to, _ := netip.ParseAddrPort(addr); a.Confined && to.Addr().IsLinkLocalUnicast() {
		return errors.New("only a check from a local file may reach a link-local address")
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

// timedOut says it plainly when the time-out ended the attempt.
func timedOut(ctx context.Context, err error) error {
	if errors.Is(ctx.Err(), context.DeadlineExceeded) {
		return errors.New("no answer within the time-out")
	}
	return err
}
