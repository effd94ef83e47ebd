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

	"github.com/musterhq/muster/internal/cli/ctl"
	"github.com/musterhq/muster/internal/cli/ctlv2/client"
)

// invocation is one run of a command.
type invocation struct {
	g        *globals
	in       io.Reader
	lines    *bufio.Reader // of in: passwords and values may come one after another
	out, err io.Writer
	client   *client.Client
	end      context.CancelFunc // of the time for requests
}

// run makes a command's function of one that works on an invocation. SIGINT is a good end for it.
func (g *globals) run(fn func(context.Context, *invocation, []string) error) func(*cobra.Command, []string) error {
	return func(cmd *cobra.Command, args []string) error {
		v := &invocation{g: g, in: cmd.InOrStdin(), out: cmd.OutOrStdout(), err: cmd.ErrOrStderr()}
		v.lines = bufio.NewReader(v.in)
		ctx, stop := signal.NotifyContext(cmd.Context(), os.Interrupt)
		defer stop()
		err := g.resolve()
		if err == nil {
			err = v.connect(ctx) // first of all: it may ask for a password
		}
		if err == nil {
			err = fn(ctx, v, args)
			v.end()
			v.client.Close()
		}
		if err == nil || ctx.Err() != nil {
			return nil
		}
		return report(cmd, err)
	}
}

// connect makes the client for the endpoints that were given.
func (v *invocation) connect(ctx context.Context) error {
	cfg, err := v.g.config(ctx, v)
	v.client, v.end = client.New(cfg), func() {}
	return err
}

// begin starts the time that requests have, --total-timeout. What is read from the input comes before it.
func (v *invocation) begin(ctx context.Context) context.Context {
	ctx, v.end = context.WithTimeout(ctx, v.g.totalTimeout)
	return ctx
}

// open begins, and has the client find the members.
func (v *invocation) open(ctx context.Context) (context.Context, *client.Client, error) {
	ctx = v.begin(ctx)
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
	var nobody *client.Unavailable
	switch {
	case errors.Is(err, client.ErrNoEndpoints):
		given := strings.Join(c.Endpoints(), ",")
		return &failure{exitServer, "etcd cluster has no published client endpoints.\n" +
			"Try '--no-sync' if you want to access non-published client endpoints(" + given + ").\nError:  " + err.Error()}
	case errors.As(err, &nobody), errors.Is(err, context.DeadlineExceeded):
		return refused(exitConnection, err)
	}
	// Another error, such as missing rights, leaves the endpoints as they were given.
	v.debugf("got endpoints(%s) after sync", strings.Join(c.Endpoints(), ","))
	return nil
}

func (v *invocation) debugf(format string, args ...any) {
	if v.g.debug {
		fmt.Fprintf(v.err, format+"\n", args...)
	}
}

// credentials splits NAME:PASSWORD, and asks for a password that isn't there.
func (v *invocation) credentials(prompt, user string) (name, password string, err error) {
	name, password, given := strings.Cut(user, ":")
	if !given {
		password, err = v.ask(prompt)
	}
	return name, password, err
}

// ask reads a password.
func (v *invocation) ask(prompt string) (string, error) {
	return ctl.AskSecret(v.in, v.lines, v.err, prompt)
}

// argument is args[i], or the whole input if that isn't there.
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
