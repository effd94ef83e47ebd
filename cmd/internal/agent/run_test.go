package agent

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"strings"
	"testing"
	"time"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/core/pki"
	"github.com/musterhq/muster/internal/testutil/slot"
	"github.com/musterhq/muster/sdk"
)

func TestCommandsFailWithTheCauseInsteadOfRunning(t *testing.T) {
	slot.Parallel(t)
	for _, c := range []struct {
		command    func() *cobra.Command
		args, want string
	}{
		{Command, "--config DIR/missing.yaml", "missing.yaml"},
		{Command, "--endpoints a", "has no port"},
		{Command, "--cacert DIR/missing.pem", "--cacert"},
		{Command, "--user a --password-file DIR/missing.pw", "password file"},
		{Command, "--etcd-listen 127.0.0.1:0 --etcd-cert-file DIR/c --etcd-key-file DIR/k", "TLS files"},
		{Command, "--etcd-listen 127.0.0.1:0 --etcd-client-crl-file f", "has no effect"},
		{Command, "--etcd-listen 127.0.0.1:0 --etcd-max-request-bytes 1023", "at least 1KiB"},
		{Command, "status --config DIR/missing.yaml", "missing.yaml"},
		{Command, "status -w yaml --data-dir DIR", "simple or json"},
		{GRPCProxyCommand, "start --listen-addr 127.0.0.1:0 --namespace a/", "--namespace is not supported"},
		{GRPCProxyCommand, "start --listen-addr 127.0.0.1:0 --metrics-addr https://127.0.0.1:0", "needs --cert-file"},
		{GatewayCommand, "start --listen-addr 127.0.0.1:0 --endpoints unix://DIR/no-member", "is not host:port"},
	} {
		cmd, dir := c.command(), t.TempDir()
		args := strings.Fields(c.args)
		if !strings.Contains(c.args, "--endpoints") && args[0] != "status" {
			args = append(args, "--endpoints", "unix://DIR/no-member")
		}
		if cmd.Name() == "agent" && args[0] != "status" {
			args = append(args, "--data-dir", "DIR")
		}
		for i := range args {
			args[i] = strings.Replace(args[i], "DIR", dir, 1)
		}
		cmd.SetArgs(args)
		cmd.SetOut(io.Discard)
		cmd.SetErr(io.Discard)
		ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
		if err := cmd.ExecuteContext(ctx); err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s: got %v; want an error with %q", c.args, err, c.want)
		}
		cancel()
	}
}

// dyingPart is an agent part that starts successfully and then fails.
type dyingPart struct{ recipesPart }

func (*dyingPart) start(ctx context.Context, a *agent) error {
	a.spawn(ctx, func(context.Context) error { return io.ErrUnexpectedEOF })
	return nil
}

func TestAFailingPartEndsTheProcessWithItsError(t *testing.T) {
	c := newConfig(new(dyingPart))
	c.access.Endpoints = []string{"unix://" + t.TempDir() + "/no-member"}
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()
	cmd := new(cobra.Command)
	cmd.SetContext(ctx)
	cmd.SetErr(io.Discard)
	if err := run(cmd, func() (*settings, error) { return c, nil }); !errors.Is(err, io.ErrUnexpectedEOF) {
		t.Errorf("run returned %v", err)
	}
}

func TestOnlyHTTPAddressesAcceptPlaintextWhenTLSIsEnabled(t *testing.T) {
	p, secure := &etcdPart{listen: []string{"a:1", "https://b:1", "http://c:1", "d:1", "http://d:1"}}, new(tls.Config)
	for address, want := range map[string][2]bool{"a:1": {false, true}, "b:1": {false, true}, "c:1": {true, false}, "d:1": {true, true}} {
		if port := p.ports(secure)[address]; port.Plain != want[0] || (port.TLS != nil) != want[1] {
			t.Errorf("%s: plain text %v, TLS %v", address, port.Plain, port.TLS != nil)
		}
	}
}

func TestTheEtcdEndpointDemandsAClientCertificate(t *testing.T) {
	f := newFixture(t)
	ca := f.newCA()
	f.issue(ca, "etcd", pki.Request{CommonName: "etcd", Hosts: []string{"127.0.0.1"}, Valid: time.Hour})
	f.start("etcd: {listen: 127.0.0.1:0, cert-file: $DIR/etcd.pem, key-file: $DIR/etcd.key, trusted-ca-file: $DIR/ca.pem}\n")
	read := func(cert, key string, timeout time.Duration) error {
		client, err := sdk.Open(f.ctx, sdk.Config{
			Endpoints: []string{f.address("etcd-listen")}, TLSFrom: sdk.TLSFiles(f.path("ca.pem"), cert, key), Timeout: timeout,
		})
		f.ok(err)
		defer client.Close()
		_, err = client.Get(t.Context(), "k")
		return err
	}
	f.ok(read(f.path("etcd.pem"), f.path("etcd.key"), time.Minute))
	if read("", "", 500*time.Millisecond) == nil {
		t.Error("a client without a certificate was served")
	}
}
