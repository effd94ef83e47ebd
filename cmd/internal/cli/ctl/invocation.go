package ctl

import (
	"cmp"
	"context"
	"errors"
	"io"
	"os"
	"sync"

	"github.com/spf13/cobra"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/cmd/internal/support/calltimeout"
	"github.com/musterhq/muster/cmd/internal/support/terminal"
	"github.com/musterhq/muster/internal/base/termescape"
	"github.com/musterhq/muster/sdk"
)

// invocation is one run of a command.
type invocation struct {
	cmd      *cobra.Command
	g        *globals
	in       io.Reader
	out, err io.Writer
	results  *text // writes to out
	printed  bool  // a result has been printed
	client   *sdk.Client
	cfg      sdk.Config         // the configuration of client
	cancel   context.CancelFunc // ends the context of openLimited
	// direct is set once a login has not finished. It sends the password with each call, which
	// members accept for MemberList and Status only.
	direct *sdk.Client
	upkeep *upkeep // nil unless client uses a profile
	// clusterID is set once the targets have been taken from a profile's cluster.
	clusterID uint64
}

// run adapts fn to a RunE function. It resolves the flags before calling fn, and afterwards closes
// the client and reports any error.
func (g *globals) run(fn func(context.Context, *invocation, []string) error) func(*cobra.Command, []string) error {
	return func(cmd *cobra.Command, args []string) error {
		v := &invocation{
			cmd: cmd, g: g, in: cmd.InOrStdin(), out: cmd.OutOrStdout(), err: cmd.ErrOrStderr(),
		}
		err := g.resolve(os.Environ(), v.err)
		if err == nil {
			v.results = newText(v.out, g.hex)
			if v.results.terminal && !g.flags.Changed("write-out") {
				v.results.headings = v.err // scripts under ssh -t read the rows
				v.results.interactive = !v.isEtcdctl() && terminal.Interactive(v.out)
			}
			v.warnOfServiceNames()
			ctx := cmd.Context()
			if g.token != "" {
				ctx = metadata.AppendToOutgoingContext(ctx, "token", g.token)
			}
			err = fn(ctx, v, args)
		}
		if v.cancel != nil {
			v.cancel()
		}
		v.finishUpkeep(cmd.Context(), err == nil)
		for _, c := range []*sdk.Client{v.client, v.direct} {
			if c != nil {
				err = errors.Join(err, c.Close())
			}
		}
		if err != nil {
			return report(cmd, g, err)
		}
		return nil
	}
}

// runWithArgs is like run, but fails with the text usage unless there are exactly n arguments.
func (g *globals) runWithArgs(n int, usage string, fn func(context.Context, *invocation, []string) error) func(*cobra.Command, []string) error {
	return g.run(func(ctx context.Context, v *invocation, args []string) error {
		if len(args) != n {
			return badArgs("%s", usage)
		}
		return fn(ctx, v, args)
	})
}

// runPrinting is like run, for a command that prints results. The shape argument is an empty value
// of the command's result type. With it, an unsupported output format can be rejected before any
// request is sent.
func (g *globals) runPrinting(shape result, fn func(context.Context, *invocation, []string) error) func(*cobra.Command, []string) error {
	return g.run(func(ctx context.Context, v *invocation, args []string) error {
		if err := checkFormat(g.format, shape); err != nil {
			return err
		}
		return fn(ctx, v, args)
	})
}

// runForResult is like runPrinting, for a command with one result, which is printed if fn succeeds.
func (g *globals) runForResult(shape result, fn func(context.Context, *invocation, []string) (result, error)) func(*cobra.Command, []string) error {
	return g.runPrinting(shape, func(ctx context.Context, v *invocation, args []string) error {
		r, err := fn(ctx, v, args)
		if err != nil {
			return err
		}
		return v.print(r)
	})
}

// print writes r in the format of --write-out, which the command has checked.
func (v *invocation) print(r result) error {
	v.printed = true
	return v.results.print(v.g.format, r)
}

// printText prints the output of a command that has only two forms: value for -w json, and text for
// any other format.
func (v *invocation) printText(text string, value any) error {
	if v.g.format == "json" {
		return termescape.WriteJSON(v.out, value)
	}
	_, err := io.WriteString(v.out, text)
	return err
}

// conn returns a connection that sends requests to any available member.
func (v *invocation) conn(ctx context.Context) (grpc.ClientConnInterface, error) {
	c, err := v.open(ctx)
	if err != nil {
		return nil, err
	}
	return c.Conn(), nil
}

// open returns the client, creating it on first use.
func (v *invocation) open(ctx context.Context) (*sdk.Client, error) {
	if v.client != nil {
		return v.client, nil
	}
	cfg, err := v.g.config(ctx, v)
	if err != nil {
		return nil, err
	}
	v.cfg = cfg
	cfg.Internal.Binding = v.g.profileBinding(cfg)
	if v.client, err = sdk.Open(ctx, cfg); err != nil {
		return nil, wrapFailure(exitArgs, "", err)
	}
	v.startUpkeep(ctx)
	return v.client, nil
}

// openLimited is like open, and also returns a context that ends when its requests have had no answer
// for --command-timeout. The time starts only now, because open may ask for a password. A command
// calls openLimited at most once.
func (v *invocation) openLimited(ctx context.Context) (context.Context, *sdk.Client, error) {
	client, err := v.open(ctx)
	ctx, v.cancel = calltimeout.Context(ctx, v.g.commandTimeout)
	return ctx, client, err
}

// call makes one request within --command-timeout.
func call[Req, Resp any](
	ctx context.Context, v *invocation, method func(context.Context, Req, ...grpc.CallOption) (Resp, error), req Req,
) (Resp, error) {
	ctx, cancel := context.WithTimeout(ctx, v.g.commandTimeout)
	defer cancel()
	limit := cmp.Or(v.g.maxRequestBytes, 2<<20)
	resp, err := method(ctx, req, grpc.MaxCallSendMsgSize(limit))
	// The status alone does not say whether the request or its response was too large.
	if m, ok := any(req).(proto.Message); ok && status.Code(err) == codes.ResourceExhausted && proto.Size(m) > limit {
		err = &failure{
			code: exitError, text: message(err), cause: err,
			hint: "the request is too large and was not sent; make it smaller, or raise --max-request-bytes here and on the members",
		}
	}
	return resp, err
}

// invoke connects to the cluster, creates a gRPC service client with newClient, and calls the given
// method on it.
func invoke[Client, Req, Resp any](
	ctx context.Context, v *invocation, newClient func(grpc.ClientConnInterface) Client,
	method func(Client, context.Context, Req, ...grpc.CallOption) (Resp, error), req Req,
) (none Resp, _ error) {
	conn, err := v.conn(ctx)
	if err != nil {
		return none, err
	}
	return call(ctx, v, func(ctx context.Context, r Req, opts ...grpc.CallOption) (Resp, error) {
		return method(newClient(conn), ctx, r, opts...)
	}, req)
}

// inParallel calls do for all items at once, and waits for the calls to return.
func inParallel[T any](items []T, do func(i int, item T)) { inParallelUpTo(len(items), items, do) }

// inParallelUpTo is like inParallel, with at most limit calls at a time.
func inParallelUpTo[T any](limit int, items []T, do func(i int, item T)) {
	var wg sync.WaitGroup
	slots := make(chan struct{}, limit)
	for i, item := range items {
		slots <- struct{}{}
		wg.Go(func() {
			defer func() { <-slots }()
			do(i, item)
		})
	}
	wg.Wait()
}
