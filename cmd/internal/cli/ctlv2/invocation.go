package ctlv2

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"strings"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/cmd/internal/cli/ctl"
	"github.com/musterhq/muster/cmd/internal/cli/ctlv2/client"
)

// invocation is one run of a command.
type invocation struct {
	promptErr error // result of the last password prompt
	asEtcdctl bool  // the program runs under the name etcdctl

	g        *globals
	in       io.Reader
	lines    *bufio.Reader // buffered standard input, which may hold a password and then a value
	out, err io.Writer
	client   *client.Client
	cancel   context.CancelFunc // cancels the --total-timeout context
}

// run adapts fn to a RunE function. SIGINT ends the command without an error, except at a password
// prompt.
func (g *globals) run(fn func(context.Context, *invocation, []string) error) func(*cobra.Command, []string) error {
	return func(cmd *cobra.Command, args []string) error {
		v := &invocation{g: g, in: cmd.InOrStdin(), out: cmd.OutOrStdout(), err: cmd.ErrOrStderr()}
		v.lines, v.asEtcdctl = bufio.NewReader(v.in), cmd.Root().Name() == "etcdctl"
		ctx, stop := signal.NotifyContext(cmd.Context(), os.Interrupt)
		defer stop()
		err := g.resolve()
		if err == nil {
			// Connect before any timeout starts, because this may prompt for a password.
			err = v.connect(ctx)
		}
		if err == nil {
			err = fn(ctx, v, args)
			v.cancel()
			v.client.Close()
		}
		if err == nil || ctx.Err() != nil && v.promptErr == nil {
			return nil
		}
		return report(cmd, err)
	}
}

// connect creates the client for the configured endpoints.
func (v *invocation) connect(ctx context.Context) error {
	cfg, err := v.g.config(ctx, v)
	v.client, v.cancel = client.New(cfg), func() {}
	return err
}

// startTimeout returns a context limited by --total-timeout. Callers read standard input first, so
// that the time spent on it does not count.
func (v *invocation) startTimeout(ctx context.Context) context.Context {
	ctx, v.cancel = context.WithTimeout(ctx, v.g.totalTimeout)
	return ctx
}

// open starts the command's timeout and returns the client. Unless --no-sync is set, it first
// replaces the client's endpoints with the client URLs of the cluster's members.
func (v *invocation) open(ctx context.Context) (context.Context, *client.Client, error) {
	ctx = v.startTimeout(ctx)
	if !v.g.noSync {
		if err := v.sync(ctx, v.client); err != nil {
			return nil, nil, err
		}
	}
	v.debugf("Cluster-Endpoints: %s", strings.Join(v.client.Endpoints(), ", "))
	return ctx, v.client, nil
}

func (v *invocation) sync(ctx context.Context, c *client.Client) error {
	v.debugf("start to sync cluster using endpoints(%s)", strings.Join(c.Endpoints(), ","))
	err := c.Sync(ctx)
	var unavailable *client.Unavailable
	switch {
	case errors.Is(err, client.ErrNoEndpoints):
		given := strings.Join(c.Endpoints(), ",")
		return &failure{exitServer, "etcd cluster has no published client endpoints.\n" +
			"Try '--no-sync' if you want to access non-published client endpoints(" + given + ").\nError:  " + err.Error()}
	case errors.As(err, &unavailable), errors.Is(err, context.DeadlineExceeded):
		return prefixedError(exitConnection, err)
	}
	// Ignore any other error, such as a permission error, and keep using the configured endpoints.
	v.debugf("got endpoints(%s) after sync", strings.Join(c.Endpoints(), ","))
	return nil
}

func (v *invocation) debugf(format string, args ...any) {
	if v.g.debug {
		fmt.Fprintf(v.err, format+"\n", args...)
	}
}

// credentials splits NAME[:PASSWORD], and prompts for the password if it is missing.
func (v *invocation) credentials(prompt, user string) (name, password string, err error) {
	name, password, given := strings.Cut(user, ":")
	if !given {
		password, err = v.askPassword(prompt)
	}
	return name, password, err
}

func (v *invocation) askPassword(prompt string) (string, error) {
	password, err := ctl.AskSecret(v.in, v.lines, v.err, prompt)
	v.promptErr = err
	return password, err
}

// argument returns args[i] or, if there is no such argument, the whole content of standard input.
func (v *invocation) argument(args []string, i int) (string, error) {
	if i < len(args) {
		return args[i], nil
	}
	b, err := io.ReadAll(v.lines)
	if err != nil || len(b) == 0 {
		return "", errNoValue
	}
	return string(b), nil
}
