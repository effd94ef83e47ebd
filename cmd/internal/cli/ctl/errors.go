package ctl

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"syscall"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/core/checkpoint"
	"github.com/musterhq/muster/internal/base/parse"
	"github.com/musterhq/muster/internal/base/redact"
	"github.com/musterhq/muster/internal/base/termescape"
	"github.com/musterhq/muster/internal/client/localnode"
	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/identity/signin"
	"github.com/musterhq/muster/internal/protocol/relayed"
	"github.com/musterhq/muster/recipes/semaphore"
	"github.com/musterhq/muster/sdk"
)

// The exit codes, which are the same as in etcdctl.
const (
	exitError       = 1
	exitConnection  = 2
	exitInput       = 3
	exitFeature     = 4
	exitInterrupted = 5
	exitArgs        = 128
)

// exitDrift is the exit code of --check if the cluster differs from the file.
const exitDrift = 10

// exitLocked is the exit code of --no-wait and --timeout if the lock is taken. It is EX_TEMPFAIL.
const exitLocked = 75

// A failure is an error with an exit code. Its text field matches etcdctl's message, and its hint
// field suggests a remedy.
type failure struct {
	code  int
	text  string
	hint  string
	cause error
	// started is set if the command had already begun its work when it failed. It affects only a
	// failed login: the exit code is then the field "code" instead of exitConnection.
	started bool
}

func (f *failure) Error() string { return f.text }
func (f *failure) Unwrap() error { return f.cause }

// badArgs returns a usage error.
func badArgs(format string, args ...any) error {
	return &failure{code: exitArgs, text: fmt.Sprintf(format, args...)}
}

// wrapFailure wraps err with an exit code. If the format string is not empty, it is applied to
// err's message. wrapFailure returns nil if err is nil.
func wrapFailure(code int, format string, err error) error {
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

// signaled is the error of a command that was interrupted by a signal. Its exit code is 128 plus
// the signal number.
type signaled struct{ signal syscall.Signal }

func (s signaled) Error() string { return "ended by signal: " + s.signal.String() }
func (s signaled) ExitCode() int { return 128 + int(s.signal) }
func (signaled) Reported() bool  { return true }

// The type reported wraps an error that has already been printed. The main function uses only its
// exit code.
type reported struct {
	error
	code int
}

func (r reported) Unwrap() error  { return r.error }
func (r reported) ExitCode() int  { return r.code }
func (r reported) Reported() bool { return true }

// report prints err as etcdctl does, followed by a line with advice if there is any.
func report(cmd *cobra.Command, g *globals, err error) error {
	if done := (signaled{}); errors.As(err, &done) {
		return done
	}
	if done := (reported{}); errors.As(err, &done) {
		return done
	}
	if refusal := localnode.RefusalOf(err); refusal != nil {
		err = agentRefusal(refusal)
	}
	code, hint, started := exitError, "", false
	if f := (*failure)(nil); errors.As(err, &f) {
		code, hint, started = f.code, f.hint, f.started
	}
	if !started && isLoginFailure(err) {
		// Etcdctl logs in while connecting, so it reports a failed login with this code.
		code = exitConnection
	}
	if hint == "" {
		hint = termescape.Text(relayed.Remedy(err))
	}
	if hint == "" && errors.Is(err, sdk.ErrUnauthenticated) {
		hint = g.grantAdvice()
	}
	if hint == "" && errors.Is(err, sdk.ErrPermissionDenied) {
		hint = g.grantAdviceAtPort(cmd.Context())
	}
	if hint == "" && errors.Is(err, sdk.ErrUnavailable) {
		hint = g.enrollAdvice(cmd.Context(), g.endpoints...)
	}
	if hint == "" && errors.Is(err, sdk.ErrUnavailable) {
		hint = g.startupHint(cmd.Context())
	}
	if hint == "" {
		hint = g.profileAdvice(err)
	}
	if hint == "" {
		hint = advice(err, g)
	}
	if hint == "" && code == exitArgs {
		hint = seeHelp(cmd)
	}
	if advice := fullWidthAdvice(cmd, message(err)+"\n"+hint); advice != "" {
		hint = strings.TrimSuffix(advice+"; "+hint, "; ")
	}
	w := cmd.ErrOrStderr()
	termescape.Fprintf(w, "Error: %s\n", g.completeMessage(err))
	if hint != "" {
		termescape.Fprintf(w, "  %s: %s\n", cmd.CommandPath(), redact.AgeKeys(enroll.HideTokens(hint)))
	}
	return reported{err, code}
}

// fullWidthAdvice returns the advice for a full-width colon or comma in an error's text or in a
// list of values, or "".
func fullWidthAdvice(cmd *cobra.Command, text string) string {
	cmd.Flags().Visit(func(f *pflag.Flag) {
		if f.Value.Type() == "stringSlice" {
			text += "\n" + f.Value.String()
		}
	})
	return parse.FullWidth(text)
}

// message formats err on one line, as etcd's client does. If the error came from a server, only the
// server's text is used.
func message(err error) string {
	return termescape.Text(strings.ReplaceAll(strings.TrimSpace(redact.AgeKeys(enroll.HideTokens(errorText(err)))), "\n", "; "))
}

func errorText(err error) string {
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
		case e.Status.Code() == codes.DeadlineExceeded:
			return context.DeadlineExceeded.Error()
		case e.Status.Code() == codes.Canceled:
			return context.Canceled.Error()
		case strings.HasPrefix(text, "muster: "):
			return strings.TrimPrefix(text, "muster: ")
		default:
			return e.Status.Err().Error()
		}
	}
	return err.Error()
}

const adviceThrottled = "the member is overloaded, or is throttling this user after failed logins; check the password and retry more slowly"

// throttledAdvice returns the remedy for an error that matches [sdk.ErrTooManyRequests].
func throttledAdvice(err error, g *globals) string {
	if e, ok := errors.AsType[*sdk.Error](err); ok && signin.IsBusy(e.Status.Err()) {
		return "the members are busy with other logins; retry, or use a longer --command-timeout"
	}
	if g.user == "" && !strings.Contains(err.Error(), "login") {
		return "the member is overloaded or short of memory; retry more slowly, and run 'muster ctl doctor'"
	}
	return adviceThrottled
}

// advice returns a remedy for err, or "" if none is known.
func advice(err error, g *globals) string {
	if name, ok := strings.CutSuffix(g.user, ":"); ok && g.password == "" && (errors.Is(err, sdk.ErrUnauthenticated) || isLoginFailure(err)) {
		return fmt.Sprintf("the password after the colon in '--user %s:' is empty; if it comes from a shell variable, check that the variable is set", name)
	}
	for _, a := range []struct {
		kind error
		text string
	}{
		{sdk.ErrUnknownOutcome, "the request was sent but no response arrived, so it may or may not have taken effect; check whether it did before you retry"},
		// ErrNoLeader must precede ErrUnavailable, because an error for a missing leader matches
		// both.
		{sdk.ErrNoLeader, adviceNoLeader},
		{sdk.ErrUnavailable, unavailableAdvice(err, g)},
		{sdk.ErrLeaseNotFound, adviceLeaseNotFound},
		{sdk.ErrCompacted, "that revision has been compacted; omit --rev or use a later revision"},
		{sdk.ErrFutureRevision, "the store has not reached that revision; 'endpoint status -w fields' shows the current revision"},
		{sdk.ErrKeyNotFound, "--ignore-value and --ignore-lease require an existing key; create the key first, without these flags"},
		{sdk.ErrPermissionDenied, "the user lacks permission for these keys; grant the permission through a role, or use another --user"},
		{sdk.ErrUnauthenticated, cmp.Or(relayed.Admission(err), adviceLogin)},
		{sdk.ErrQuotaExceeded, ""}, // the error message already includes the remedy
		{sdk.ErrNoSpace, adviceNoSpace},
		{sdk.ErrTooManyRequests, throttledAdvice(err, g)},
		{sdk.ErrOtherCluster, "the cluster at --endpoints was restored or recreated while this command was running, so earlier locks and leases are lost"},
		{sdk.ErrSessionLost, "the lease could not be renewed, so another client may now hold the lock; check the connection or use a longer --ttl"},
	} {
		if errors.Is(err, a.kind) {
			return a.text
		}
	}
	for _, a := range []struct {
		kind error
		text string
	}{
		{rpctypes.ErrGRPCUnhealthy, "the leader must first be connected to enough members for five seconds; wait and retry, or restart any member " +
			"that 'endpoint health --cluster' reports as unhealthy; if it is gone for good, use 'member replace' or 'member remove' on it first"},
		{rpctypes.ErrGRPCMemberNotEnoughStarted, "this change would leave too few running members for a quorum; start or remove the members that 'member list' shows as unstarted (the last voting member cannot be removed)"},
		{rpctypes.ErrGRPCNotSupportedForLearner, "a learner serves only 'get --consistency s', 'endpoint status' and 'snapshot save'; use a voting member's endpoint"},
		{rpctypes.ErrGRPCLearnerNotReady, "the learner has not caught up yet; start it if it is not running, and try again later"},
		{rpctypes.ErrGRPCTooManyLearners, "promote or remove the existing learner first"},
		{rpctypes.ErrGRPCMemberNotFound, "'member list' shows the members; the ID of a removed member is never reused"},
		{rpctypes.ErrGRPCBadLeaderTransferee, "'member list' shows the members; a learner cannot become leader"},
		{rpctypes.ErrGRPCCorrupt, adviceCorrupt},
		{rpctypes.ErrGRPCEmptyKey, "the key is empty; specify a key, or add --prefix to select all keys"},
	} {
		if isEtcdError(err, a.kind) {
			return a.text
		}
	}
	// Some of these errors have neither a sentinel nor a status code of their own, so they are
	// matched by text. The strings are literals because they must match what released members send.
	switch text := err.Error(); {
	case errors.Is(err, checkpoint.ErrCorrupt):
		return "the file is damaged, truncated or not a snapshot; use another copy of the snapshot"
	case errors.Is(err, semaphore.ErrLimit) && strings.Contains(text, "the number of permits"):
		return "the semaphore does not exist yet; set its number of permits with --permits N"
	case strings.Contains(text, "no password user"):
		return "this user has no password; use its client certificate (--cert and --key) and omit --user"
	case strings.Contains(text, "is under way"):
		return "only one membership change can run at a time; wait for it to finish"
	case status.Code(err) == codes.Unimplemented && strings.Contains(text, "HTTP status code"):
		return "the endpoint is not a Muster or etcd server; check --endpoints"
	case status.Code(err) == codes.Unimplemented:
		return "this server does not support the request; check its version with 'endpoint status'"
	}
	return ""
}

// isEtcdError reports whether err wraps target, which is one of the status errors in rpctypes. It
// ignores the status code, because etcd sends some of these errors with the code Unknown.
func isEtcdError(err, target error) bool {
	var s interface{ GRPCStatus() *status.Status }
	return errors.As(err, &s) && strings.HasPrefix(s.GRPCStatus().Message(), rpctypes.ErrorDesc(target))
}

// isLoginFailure reports whether a member rejected the password. It matches text, because the error
// may also come from an HTTP response.
func isLoginFailure(err error) bool {
	return strings.Contains(err.Error(), strings.TrimPrefix(rpctypes.ErrorDesc(rpctypes.ErrGRPCAuthFailed), "etcdserver: "))
}

// Advice shared by several commands.
const (
	adviceLeaseNotFound = "the lease has expired, was revoked or never existed; 'lease list' shows the current leases"
	adviceLogin         = "specify --user NAME:PASSWORD, or --user NAME to be prompted for the password"
	adviceNoLeader      = "the cluster has no leader: more than half of the voting members must be running and connected; check them" +
		" with 'endpoint status --cluster' and start those that are down; 'muster ctl doctor' works without a quorum, even with authentication"
	adviceNoSpace = "the store is full: discard old revisions with 'compaction', delete keys, " +
		"or raise --quota-backend-bytes if the members' memory allows (see 'doctor'); " +
		"'queue list' and 'topic list' show backlogs, and 'topic trim' deletes old messages; " +
		"the NOSPACE alarm (see 'alarm list') clears automatically once there is free space; " +
		"if the alarm was raised manually, clear it with 'alarm disarm'"
	adviceCorrupt = "the members' data differ, or the CORRUPT alarm was raised manually; " +
		"use 'alarm list', 'endpoint hashkv --cluster' and the members' logs to find the member to replace"
)

// unavailableAdvice returns a remedy for a request that no member served in time. The remedy
// depends on the outcome of the last attempt: an error response, a connection failure or no
// response.
func unavailableAdvice(err error, g *globals) string {
	where, text := strings.Join(g.endpoints, ","), err.Error()
	if e := (*sdk.Error)(nil); errors.As(err, &e) {
		text = e.Error() // use the SDK's text, because a command may have replaced the message
	}
	if i := strings.LastIndex(text, "etcdserver: "); i >= 0 {
		return fmt.Sprintf("the last error from %s was %q, and the request did not succeed within %v; see 'endpoint status' and the members' logs", where, text[i:], g.commandTimeout)
	}
	noPreface := adviceClosedEarly
	if slices.ContainsFunc(g.endpoints, g.isPlaintext) {
		noPreface = adviceNoPlaintext
	}
	for _, a := range []struct{ match, advice string }{
		{"tls: expired certificate", "the client certificate (--cert) has expired: renew it"},
		{"tls: unknown certificate authority", "the member does not trust the CA of the client certificate: set --cert to a certificate issued by a trusted CA"},
		{"tls: bad certificate", "the member rejected the client certificate (--cert): it is revoked, or its name is not allowed; see the member's log"},
		{"tls: certificate required", adviceNeedsCertificate},
		{"certificate has expired", "the member's own certificate has expired, or this machine's clock is wrong"},
		{"signed by unknown authority", adviceUnknownCA},
		{"certificate is valid for", "the member's certificate is not valid for the host in --endpoints: use a name that the certificate lists"},
		{"certificate is not valid for any", "the member's certificate is not valid for the host in --endpoints"},
		{"first record does not look like a TLS handshake", "the endpoint does not use TLS: use http:// in --endpoints"},
		{"looked like an HTTP/1.1 header", "the endpoint speaks only HTTP/1.1 and may be a member's peer port (usually 2380); specify a client URL (usually port 2379)"},
		{"error reading server preface", noPreface},
	} {
		if strings.Contains(text, a.match) {
			return a.advice
		}
	}
	if cause := lastCause(text); cause != "" {
		return fmt.Sprintf("no member answered at %s within %v%s; check the addresses and schemes (http or https) in --endpoints, and that a server is running there",
			where, g.commandTimeout, cause)
	}
	return fmt.Sprintf("no response from %s within %v: the member may be stopped, unreachable or overloaded, or the address may be wrong; "+
		"run 'endpoint status', check the addresses and schemes (http or https) in --endpoints, or raise --command-timeout",
		where, g.commandTimeout)
}

// isPlaintext reports whether ctl connects to an endpoint without TLS.
func (g *globals) isPlaintext(endpoint string) bool {
	if scheme, _, ok := strings.Cut(endpoint, "://"); ok {
		return scheme != "https" && scheme != "unixs"
	}
	return !g.access().SetsTLS()
}

// adviceClosedEarly is for a connection that ends after the TLS handshake.
const adviceClosedEarly = "the endpoint closed the connection without a response: if it is a member that has had " +
	"no quorum since it started, start the other members, or use its loopback address; otherwise see its log"

// lastCause extracts the dial error from text and returns it as " (dial ...)". It returns "" if
// text contains no dial error.
func lastCause(text string) string {
	if i := strings.LastIndex(text, "dial "); i >= 0 {
		return " (" + strings.Trim(text[i:], `"`) + ")"
	}
	return ""
}

// The advice for a client that lacks the TLS settings for a member.
const (
	adviceNeedsCertificate = "the member requires a client certificate: specify --cert and --key"
	adviceUnknownCA        = "the member's certificate is signed by an unknown CA: specify the CA's certificate with --cacert"
	adviceNoPlaintext      = "the endpoint does not accept plaintext gRPC: use https:// in --endpoints if the member uses TLS; otherwise check that the address is that of a member"
)
