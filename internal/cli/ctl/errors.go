package ctl

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"syscall"

	"github.com/spf13/cobra"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/core/checkpoint"
	"github.com/musterhq/muster/internal/termescape"
	"github.com/musterhq/muster/recipes/semaphore"
	"github.com/musterhq/muster/sdk"
)

// etcdctl's exit codes.
const (
	exitError       = 1
	exitConnection  = 2
	exitInput       = 3
	exitFeature     = 4
	exitInterrupted = 5
	exitArgs        = 128
)

// failure is an error with its exit code. text is what etcdctl would say, hint what to try.
type failure struct {
	code  int
	text  string
	hint  string
	cause error
	// started is set if the command had begun its work, so that code must not say "no connection".
	started bool
}

func (f *failure) Error() string { return f.text }
func (f *failure) Unwrap() error { return f.cause }

// badArgs is a mistake in the arguments.
func badArgs(format string, args ...any) error {
	return &failure{code: exitArgs, text: fmt.Sprintf(format, args...)}
}

// failed gives err another exit code and, if format isn't empty, puts its message into one.
func failed(code int, format string, err error) error {
	if err == nil {
		return nil
	}
	f := &failure{code: code, text: message(err), cause: err}
	if inner := (*failure)(nil); errors.As(err, &inner) {
		f.hint = inner.hint
	}
	if format != "" {
		f.text = fmt.Sprintf(format, f.text)
	}
	return f
}

// signaled ends a command as the signal would have.
type signaled struct{ signal syscall.Signal }

func (s signaled) Error() string { return "ended by signal: " + s.signal.String() }
func (s signaled) ExitCode() int { return 128 + int(s.signal) }
func (signaled) Reported() bool  { return true }

// reported is an error that the user has been told of; main only takes its exit code.
type reported struct {
	error
	code int
}

func (r reported) Unwrap() error  { return r.error }
func (r reported) ExitCode() int  { return r.code }
func (r reported) Reported() bool { return true }

// report writes err for the user: etcdctl's line, then what failed and what to try.
func report(cmd *cobra.Command, g *globals, err error) error {
	if done := (signaled{}); errors.As(err, &done) {
		return done
	}
	if done := (reported{}); errors.As(err, &done) {
		return done
	}
	code, hint, started := exitError, "", false
	if f := (*failure)(nil); errors.As(err, &f) {
		code, hint, started = f.code, f.hint, f.started
	}
	if !started && isLoginFailure(err) {
		code = exitConnection // etcdctl logs in before anything else
	}
	if hint == "" && errors.Is(err, sdk.ErrUnavailable) {
		hint = g.starting(cmd.Context())
	}
	if hint == "" {
		hint = advice(err, g)
	}
	if hint == "" && code == exitArgs {
		hint = seeHelp(cmd)
	}
	w := cmd.ErrOrStderr()
	termescape.Fprintf(w, "Error: %s\n", message(err))
	if hint != "" {
		termescape.Fprintf(w, "  %s: %s\n", cmd.CommandPath(), hint)
	}
	return reported{err, code}
}

// message is an error as etcd's client words it, in one line: the server's text alone, if there is one.
func message(err error) string {
	return termescape.Text(strings.ReplaceAll(strings.TrimSpace(worded(err)), "\n", "; "))
}

func worded(err error) string {
	if f := (*failure)(nil); errors.As(err, &f) {
		return f.text
	}
	if errors.Is(err, sdk.ErrUnavailable) && errors.Is(err, context.DeadlineExceeded) {
		return context.DeadlineExceeded.Error()
	}
	if e := (*sdk.Error)(nil); errors.As(err, &e) {
		switch text := e.Status.Message(); {
		case strings.HasPrefix(text, "etcdserver: "):
			return text
		case e.Status.Code() == codes.DeadlineExceeded, e.Status.Code() == codes.Canceled:
			return strings.ToLower(status.FromContextError(contextError(e.Status.Code())).Message())
		default:
			return e.Status.Err().Error()
		}
	}
	return err.Error()
}

func contextError(c codes.Code) error {
	if c == codes.DeadlineExceeded {
		return context.DeadlineExceeded
	}
	return context.Canceled
}

const adviceThrottled = "the member sheds load, or delays this user's logins after wrong passwords; check the password, and try again more slowly"

// advice is what to try after err, empty if there is nothing to say.
func advice(err error, g *globals) string {
	if name, ok := strings.CutSuffix(g.user, ":"); ok && g.password == "" && (errors.Is(err, sdk.ErrUnauthenticated) || isLoginFailure(err)) {
		return fmt.Sprintf("the password after --user %s: is empty: is the variable set that it comes from?", name)
	}
	for _, a := range []struct {
		kind error
		text string
	}{
		{sdk.ErrUnknownOutcome, "the request was sent and its answer is missing: it may or may not have happened; read before repeating it"},
		{sdk.ErrNoLeader, adviceNoLeader}, // no call that needs one is served until there is: ErrUnavailable as well
		{sdk.ErrUnavailable, unserved(err, g)},
		{sdk.ErrLeaseNotFound, "the lease has expired, was revoked or never existed; 'lease list' shows those there are"},
		{sdk.ErrCompacted, "that history is compacted away; leave --rev out, or use a later one"},
		{sdk.ErrFutureRevision, "the store hasn't come that far; 'endpoint status -w fields' shows its revision"},
		{sdk.ErrKeyNotFound, "--ignore-value and --ignore-lease need a key that exists; put it with a value first"},
		{sdk.ErrPermissionDenied, "the user lacks the permission for these keys; have it granted, or use another --user"},
		{sdk.ErrUnauthenticated, adviceLogin},
		{sdk.ErrQuotaExceeded, ""}, // the message has the remedy
		{sdk.ErrNoSpace, adviceNoSpace},
		{sdk.ErrTooManyRequests, adviceThrottled},
		{sdk.ErrOtherCluster, "another cluster answers at --endpoints than before: it was restored or founded anew, and what was held is gone"},
		{sdk.ErrSessionLost, "the lease couldn't be kept alive, so another may hold what it held; check the connection, or use a longer --ttl"},
	} {
		if errors.Is(err, a.kind) {
			return a.text
		}
	}
	for _, a := range []struct {
		kind error
		text string
	}{
		{rpctypes.ErrGRPCUnhealthy, "the leader has not been connected to enough members for five seconds; wait, or bring back those that 'endpoint health --cluster' names"},
		{rpctypes.ErrGRPCMemberNotEnoughStarted, "too few members would be up; start those that 'member list' shows as unstarted, or remove them; the last voting member stays"},
		{rpctypes.ErrGRPCNotSupportedForLearner, "a learner serves 'get --consistency s', 'endpoint status' and 'snapshot save'; give a voting member's endpoint for all else"},
		{rpctypes.ErrGRPCLearnerNotReady, "the learner is still being brought up; start it if it isn't running, and try again a little later"},
		{rpctypes.ErrGRPCTooManyLearners, "promote or remove the learner there is"},
		{rpctypes.ErrGRPCMemberNotFound, "'member list' shows the members; a removed one never comes back under its id"},
		{rpctypes.ErrGRPCBadLeaderTransferee, "'member list' shows the members; a learner can't lead"},
		{rpctypes.ErrGRPCCorrupt, adviceCorrupt},
		{rpctypes.ErrGRPCEmptyKey, "the key is empty; give one, or --prefix for all keys"},
	} {
		if isEtcdError(err, a.kind) {
			return a.text
		}
	}
	// The cases that match text have neither a sentinel nor a status code of their own. Released
	// members send these words, so they are spelled out here.
	switch text := err.Error(); {
	case errors.Is(err, checkpoint.ErrCorrupt):
		return "the file is damaged, cut short or no snapshot at all: take another copy"
	case errors.Is(err, semaphore.ErrLimit) && strings.Contains(text, "none is stored"):
		return "the first to use a semaphore says how many may hold it: --permits N"
	case strings.Contains(text, "no password user"):
		return "this user comes with a client certificate (--cert and --key), and without --user"
	case strings.Contains(text, "is under way"):
		return "one change of the members at a time"
	case status.Code(err) == codes.Unimplemented && strings.Contains(text, "HTTP status code"):
		return "what answers there isn't a store; check --endpoints"
	case status.Code(err) == codes.Unimplemented:
		return "this server doesn't know the request; see its version with 'endpoint status'"
	}
	return ""
}

// isEtcdError reports whether err wraps target, one of the status errors in rpctypes. It ignores the
// code, because etcd sends some of them as Unknown.
func isEtcdError(err, target error) bool {
	var s interface{ GRPCStatus() *status.Status }
	return errors.As(err, &s) && strings.HasPrefix(s.GRPCStatus().Message(), rpctypes.ErrorDesc(target))
}

// isLoginFailure reports whether a member rejected the password. It matches text, because the error
// may also come from an HTTP response.
func isLoginFailure(err error) bool {
	return strings.Contains(err.Error(), strings.TrimPrefix(rpctypes.ErrorDesc(rpctypes.ErrGRPCAuthFailed), "etcdserver: "))
}

// Advice that more than one command gives.
const (
	adviceLogin    = "give --user NAME:PASSWORD, or NAME alone to be asked for the password"
	adviceNoLeader = "a member answered that there is no leader: more than half of the voting members must be up and reach each other; " +
		"see which are with 'endpoint status --cluster', and start the others"
	adviceNoSpace = "the store is full: compact the history ('compaction'), delete keys, or raise --quota-backend-bytes of the members; " +
		"'alarm list' shows the alarm, which ends by itself once there is room, unless it was raised by hand ('alarm disarm')"
	adviceCorrupt = "members disagree on the data, or somebody raised the alarm; their logs and 'endpoint hashkv --cluster' show which one to replace, " +
		"'alarm list' who is meant"
)

// unserved is what to try after a call that no member took in time, by what came of it last: an answer, a connection
// that failed, or nothing.
func unserved(err error, g *globals) string {
	where, text := strings.Join(g.endpoints, ","), err.Error()
	if e := (*sdk.Error)(nil); errors.As(err, &e) {
		text = e.Error() // a command may have worded it otherwise
	}
	if i := strings.LastIndex(text, "etcdserver: "); i >= 0 {
		return fmt.Sprintf("a member at %s answered %q and none could do more within %v; see 'endpoint status' and the members' logs", where, text[i:], g.commandTimeout)
	}
	for _, a := range []struct{ said, advice string }{
		{"tls: expired certificate", "the member finds this client's certificate (--cert) expired: renew it"},
		{"tls: unknown certificate authority", "the member doesn't know the authority of this client's certificate: give one with --cert that it trusts"},
		{"tls: bad certificate", "the member refuses this client's certificate (--cert): it is revoked, or for a name that isn't let in; the member's log says which"},
		{"tls: certificate required", "the member lets nobody in without a certificate: give --cert and --key"},
		{"certificate has expired", "the member's own certificate has expired, or this machine's clock is wrong"},
		{"signed by unknown authority", "the member's certificate is from an authority that isn't known here: give that one with --cacert"},
		{"certificate is valid for", "the member's certificate isn't for the name in --endpoints: use one of those that it is for"},
		{"certificate is not valid for any", "the member's certificate isn't for the name in --endpoints"},
		{"first record does not look like a TLS handshake", "what listens there speaks no TLS: write http:// in --endpoints"},
		{"looked like an HTTP/1.1 header", "what listens there speaks HTTP/1.1 alone: it may be a member's peer port (2380); give a client URL (2379)"},
		{"error reading server preface", "what listens there doesn't answer plain gRPC: write https:// in --endpoints if it is a member with TLS, else it is none"},
	} {
		if strings.Contains(text, a.said) {
			return a.advice
		}
	}
	if cause := lastCause(text); cause != "" {
		return fmt.Sprintf("no member answered at %s within %v%s; check --endpoints, that a server runs there, and https against http",
			where, g.commandTimeout, cause)
	}
	return fmt.Sprintf("nothing came back from %s within %v: a member there may be stopped, cut off or very busy, or what listens there may be none; "+
		"see 'endpoint status', check --endpoints and https against http, or give it a longer --command-timeout", where, g.commandTimeout)
}

// lastCause is the innermost reason in the error of a call that no member took: "connection refused", say.
func lastCause(text string) string {
	if i := strings.LastIndex(text, "dial "); i >= 0 {
		return " (" + strings.Trim(text[i:], `"`) + ")"
	}
	return ""
}
