package probe

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/url"
	"os/exec"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	health "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/internal/process/trustedexec"
	"github.com/musterhq/muster/internal/registry"
)

func passed(output string) Result {
	return Result{Status: registry.StatusPassing, Output: Clip(output, MaxOutput)}
}

func (a *attempt) tcp(ctx context.Context) Result {
	conn, err := a.connect(ctx, a.Target)
	if err != nil {
		return failed(explainTimeout(ctx, err))
	}
	defer conn.Close()
	if a.tls != nil {
		if a.tls.ServerName == "" {
			a.tls.ServerName, _, _ = net.SplitHostPort(a.Target)
		}
		if err := tls.Client(conn, a.tls).HandshakeContext(ctx); err != nil {
			return failed(explainTimeout(ctx, err))
		}
	}
	return passed("connected to " + a.Target)
}

// udpRefusalWait applies to a UDP check that expects no reply. It is how long the check waits for
// an ICMP "port unreachable" error.
const udpRefusalWait = time.Second

func (a *attempt) udp(ctx context.Context) Result {
	conn, err := a.dial(ctx, "udp", a.Target)
	if err != nil {
		return failed(explainTimeout(ctx, err))
	}
	defer conn.Close()
	if _, err := conn.Write([]byte(a.Options.Send)); err != nil {
		return failed(err)
	}
	silent := a.Options.Body == ""
	if silent {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, udpRefusalWait)
		defer cancel()
	}
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
	answer := make([]byte, maxResponse)
	n, err := conn.Read(answer)
	switch {
	case silent && errors.Is(err, net.ErrClosed):
		return passed(a.Target + " didn't refuse the datagram")
	case err != nil:
		a.evidence.dial.Store(&dialOutcome{refused: isRefusal(err)})
		return failed(explainTimeout(ctx, err))
	case !a.matches(answer[:n]):
		return answered(fmt.Errorf("the response from %s doesn't match %q", a.Target, a.concealedPattern(&url.URL{})))
	}
	return passed(a.Target + " answered")
}

func (a *attempt) grpc(ctx context.Context) Result {
	addr, service, _ := strings.Cut(a.Target, "/")
	creds := insecure.NewCredentials()
	if a.tls != nil {
		creds = credentials.NewTLS(a.tls)
	}
	// gRPC wraps a dial error in so much text that a health reason would have no room for the cause.
	var dialErr atomic.Pointer[error]
	dial := func(ctx context.Context, _ string) (net.Conn, error) {
		conn, err := a.connect(ctx, addr)
		dialErr.Store(&err)
		return conn, err
	}
	conn, err := grpc.NewClient("passthrough:///"+addr, grpc.WithTransportCredentials(creds), grpc.WithUserAgent("muster-probe"), grpc.WithContextDialer(dial))
	if err != nil {
		return failed(err)
	}
	defer conn.Close()
	resp, err := health.NewHealthClient(conn).Check(ctx, &health.HealthCheckRequest{Service: service}, grpc.MaxCallRecvMsgSize(maxResponse))
	unknown := status.Code(err) == codes.NotFound || status.Code(err) == codes.Unimplemented ||
		resp.GetStatus() == health.HealthCheckResponse_SERVICE_UNKNOWN
	a.evidence.wrongAnswer.Store(unknown)
	a.evidence.unrecognized.Store(unknown)
	silent := ctx.Err() != nil || status.Code(err) == codes.Unavailable || status.Code(err) == codes.DeadlineExceeded
	if last := dialErr.Load(); err != nil && last != nil && *last != nil {
		err = *last
	}
	switch {
	case err != nil && silent:
		return failed(explainTimeout(ctx, err))
	case err != nil:
		return answered(err)
	case resp.GetStatus() != health.HealthCheckResponse_SERVING:
		return answered(fmt.Errorf("%s is %s", a.Target, resp.GetStatus()))
	}
	return passed(a.Target + " is SERVING")
}

func (a *attempt) exec(ctx context.Context) Result {
	if a.Confined {
		return failed(errors.New("only a check from a local file may run commands"))
	}
	out, err := trustedexec.Run(ctx, a.Options.Command)
	if err == nil {
		return passed(out)
	}
	err = explainTimeout(ctx, err)
	if out != "" {
		err = fmt.Errorf("%w: %s", err, out)
	}
	r := failed(err)
	if exit, ok := errors.AsType[*exec.ExitError](err); ok {
		r.Answered = exit.Exited() && ctx.Err() == nil
		if r.Answered && a.warnsWith(exit.ExitCode()) {
			r.Status = registry.StatusWarning
		}
	}
	return r
}

// warnsWith reports whether a command's exit code is only a warning.
func (a *attempt) warnsWith(code int) bool {
	return slices.Contains(a.Options.WarnCodes, code) || (a.Consul && code == 1)
}
