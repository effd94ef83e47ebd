package ctl

import (
	"context"
	"fmt"
	"net"
	"strings"
	"testing"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"

	"github.com/musterhq/muster/core/transport"
	"github.com/musterhq/muster/internal/testutil/slot"
	"github.com/musterhq/muster/sdk"
)

func TestHintDependsOnMemberResponse(t *testing.T) {
	// This test is serial, because the server must answer within a second.
	for _, c := range []struct {
		args, line, hint string
		answer           error
	}{
		{"lease list", "Error: etcdserver: rpc not supported for learner\n", "a voting member's endpoint", rpctypes.ErrGRPCNotSupportedForLearner},
		{"lease grant 10", "Error: failed to grant lease (etcdserver: rpc not supported for learner)\n", "a voting member's endpoint", rpctypes.ErrGRPCNotSupportedForLearner},
		{"snapshot save " + t.TempDir() + "/b.db", "Error: etcdserver: permission denied\n", "'muster backup create-role'", rpctypes.ErrGRPCPermissionDenied},
		{"lease timetolive 1", "Error: context deadline exceeded\n", `was "etcdserver: request timed out"`, rpctypes.ErrGRPCTimeout},
	} {
		addr := echo(t, grpc.UnknownServiceHandler(func(any, grpc.ServerStream) error { return c.answer }))
		o := runToEnd(t, "", append([]string{"--endpoints", addr, "--command-timeout", "1s"}, strings.Fields(c.args)...)...)
		if o.code == 0 || !strings.HasPrefix(o.stderr, c.line) || !strings.Contains(o.stderr, c.hint) {
			t.Errorf("%s: %+v; want %q, then %q", c.args, o, c.line, c.hint)
		}
	}
}

func TestHintRecognizesPeerPort(t *testing.T) {
	// This test is serial, because the server must answer within a second.
	lis, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	peer := transport.Open(transport.Config{Listeners: []net.Listener{lis}, Self: 1, ClusterID: 1})
	defer peer.Close()
	o := runToEnd(t, "", "--endpoints", lis.Addr().String(), "--command-timeout", "1s", "get", "x")
	if o.code == 0 || !strings.Contains(o.stderr, "a member's peer port") {
		t.Errorf("%+v", o)
	}
}

func TestHintReportsReplacedCluster(t *testing.T) {
	if got := advice(fmt.Errorf("%w: %w", sdk.ErrSessionLost, sdk.ErrOtherCluster), &globals{}); !strings.Contains(got, "restored") {
		t.Errorf("the advice is %q", got)
	}
}

func TestCoordinationNeedsAName(t *testing.T) {
	for _, args := range [][]string{{"lock", ""}, {"lock", "", "true"}, {"queue", "put", "", "x"}, {"barrier", "wait", ""}, {"elect", "", "me"}} {
		if o := runToEnd(t, "", args...); o.code != exitArgs || !strings.Contains(o.stderr, "the name argument is empty") {
			t.Errorf("%q: %+v", args, o)
		}
	}
}

func TestShortPasswordIsAcceptedWithWarning(t *testing.T) {
	slot.Parallel(t)
	addr := echo(t)
	for password, warned := range map[string]bool{"1234567": true, "12345678": false} {
		o := runToEnd(t, password+"\n"+password+"\n", "--endpoints", addr, "user", "add", "anne")
		if strings.Contains(o.stderr, "Warning: a password of 7 characters") != warned || !strings.Contains(o.stderr, "method UserAdd") {
			t.Errorf("%s: %+v", password, o)
		}
	}
}

func TestAnEmptyPasswordIsRefusedBeforeAnythingIsSent(t *testing.T) {
	for _, c := range []struct {
		args  []string
		stdin string
		said  string
	}{
		{[]string{"user", "add", "carl:"}, "", "the password after 'carl:' is empty"},
		{[]string{"user", "add", "carl", "--new-user-password", ""}, "", "--new-user-password is empty"},
		{[]string{"user", "add", "carl"}, "\n\n", "empty password"},
		{[]string{"user", "add", "carl", "--interactive=false"}, "\n", "no password for user carl in the input"},
		{[]string{"user", "add", "carl", "--interactive=false"}, "\uFEFF\r\n", "no password for user carl in the input"},
		{[]string{"user", "passwd", "carl"}, "\n\n", "empty password"},
		{[]string{"user", "passwd", "carl", "--interactive=false"}, "", "no password for user carl in the input"},
		{[]string{"put", "k", "--user", "carl", "--password", ""}, "value\n", "--password is empty"},
	} {
		o := runToEnd(t, c.stdin, append(c.args, "--endpoints", "127.0.0.1:1", "--command-timeout", "1ms")...)
		if o.code == 0 || !strings.Contains(o.stderr, c.said) || !strings.Contains(o.stderr, "check that the variable is set") && !strings.Contains(o.stderr, "check the file or variable") {
			t.Errorf("%q: %+v; want %q and the remedy", c.args, o, c.said)
		}
	}
}

func TestAPasswordInAnotherEncodingIsRefused(t *testing.T) {
	for _, saved := range []string{"p\xe4ssword\r\n", "\xff\xfep\x00w\x00"} {
		o := runToEnd(t, saved, "user", "add", "carl", "--interactive=false", "--endpoints", "127.0.0.1:1", "--command-timeout", "1ms")
		if o.code == 0 || !strings.Contains(o.stderr, "save the file as UTF-8") {
			t.Errorf("%q: %+v", saved, o)
		}
	}
}

func TestALoginWithAnEmptyPasswordNamesTheVariable(t *testing.T) {
	slot.Parallel(t)
	addr := echo(t, grpc.UnaryInterceptor(func(context.Context, any, *grpc.UnaryServerInfo, grpc.UnaryHandler) (any, error) {
		return nil, rpctypes.ErrGRPCAuthFailed
	}))
	o := runToEnd(t, "", "get", "k", "--endpoints", addr, "--user", "carl:")
	if o.code != exitConnection || !strings.Contains(o.stderr, "the password after the colon in '--user carl:' is empty") {
		t.Errorf("%+v", o)
	}
}
