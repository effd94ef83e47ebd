package ctl

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"sync"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/musterhq/muster/internal/base/termescape"
)

// watchFlags holds the flags of the watch command, which are also accepted on an input line in
// interactive mode.
type watchFlags struct {
	rev                      int64
	prefix, prevKV, progress bool
}

func (o *watchFlags) register(f *pflag.FlagSet) {
	f.Int64Var(&o.rev, "rev", 0, "revision to start at (0: only future changes)")
	f.BoolVar(&o.prefix, "prefix", false, "select all keys with the prefix KEY")
	f.BoolVar(&o.prevKV, "prev-kv", false, "also print the previous key and value")
	f.BoolVar(&o.progress, "progress-notify", false, "periodically print the revision that the watch has reached")
}

func watchCommand(g *globals) *cobra.Command {
	var o watchFlags
	var interactive bool
	cmd := &cobra.Command{
		Use:   "watch KEY [RANGE_END] [-- COMMAND [ARG...]]",
		Short: "Watch a key or a range of keys for changes",
		Long: `Watch a key, or the keys from KEY up to but not including RANGE_END, until Ctrl-C. After a lost
connection, the watch resumes without missing or repeating events. It fails if it may have missed
events that have been compacted.

COMMAND runs once for each event, with ETCD_WATCH_REVISION, ETCD_WATCH_EVENT_TYPE, ETCD_WATCH_KEY
and ETCD_WATCH_VALUE in its environment (all but the first are quoted). If the quoted value exceeds
128 KiB, that variable is empty, and the value is on standard input. KEY and RANGE_END may also be
set by ETCDCTL_WATCH_KEY and ETCDCTL_WATCH_RANGE_END.

With -i, lines of the form "watch [FLAGS] KEY [RANGE_END] [-- COMMAND]" are read from standard
input, and the line "progress" requests a progress notification for all watches.`,
		Example: `  muster ctl watch greeting
  muster ctl watch worker/ --prefix --prev-kv
  muster ctl watch greeting --rev 42
  muster ctl watch config -- systemctl reload app`,
		RunE: g.runPrinting(watchResult{}, func(ctx context.Context, v *invocation, args []string) error {
			key, end := watchRange()
			if key == "" && end != "" {
				return badArgs("ETCDCTL_WATCH_KEY is empty but got ETCDCTL_WATCH_RANGE_END=%q", end)
			}
			if _, err := v.open(ctx); err != nil {
				return err
			}
			ctx, stop := v.interruptible(ctx)
			defer stop()
			show := &watchPrinter{v: v}
			if interactive {
				return v.watchInteractively(ctx, show)
			}
			w, err := o.watch(args, v.cmd.ArgsLenAtDash(), key, end)
			if err != nil {
				return err
			}
			return w.run(ctx, show)
		}),
	}
	o.register(cmd.Flags())
	cmd.Flags().BoolVarP(&interactive, "interactive", "i", false, "read watch commands from standard input")
	return cmd
}

// watch returns the watch that args describe. dash is the position of "--" in args, or negative if
// there is none. envKey and envEnd are the range from the environment.
func (o *watchFlags) watch(args []string, dash int, envKey, envEnd string) (*watch, error) {
	var command []string
	if dash >= 0 {
		args, command = args[:dash], args[dash:]
		if len(command) == 0 {
			return nil, badArgs("bad number of arguments (found separator --, but no commands)")
		}
	}
	if envKey != "" {
		if len(args) > 0 {
			return nil, badArgs("bad number of arguments (found conflicting environment key)")
		}
		args = []string{envKey}
		if envEnd != "" {
			args = append(args, envEnd)
		}
	}
	if len(args) == 0 || len(args) > 2 {
		return nil, badArgs("bad number of arguments")
	}
	if len(args) == 2 && o.prefix {
		return nil, badArgs("`range_end` and `--prefix` are mutually exclusive")
	}
	key, end, err := keyRange(args, o.prefix, false)
	if err != nil {
		return nil, err
	}
	return &watch{watchFlags: *o, key: string(key), end: string(end), exec: command, ask: make(chan struct{}, 1)}, nil
}

// A watchPrinter prints watch responses and runs the watches' commands.
type watchPrinter struct {
	v           *invocation
	interactive bool
	mu          sync.Mutex // serializes the watches' output and commands
}

func (s *watchPrinter) disconnected(err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	termescape.Fprintf(s.v.err, "Warning: the watch is disconnected: %s%s; trying again\n",
		message(err), lastCause(err.Error()))
}

func (s *watchPrinter) response(ctx context.Context, w *watch, resp *pb.WatchResponse) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case resp.GetCanceled():
		termescape.Fprintf(s.v.err, "watch was canceled (%s)\n", cancelReason(resp))
	case len(resp.GetEvents()) == 0:
		fmt.Fprintf(s.v.out, "progress notify: %d\n", resp.GetHeader().GetRevision())
	}
	if err := s.v.print(watchResult{resp}); err != nil {
		return err
	}
	if resp.GetCanceled() && !s.interactive {
		return &failure{
			code: exitInterrupted, text: "watch is canceled by the server",
			hint: "see the reason printed above; if the revision was compacted, read the keys again and watch without --rev",
		}
	}
	if len(w.exec) == 0 {
		return nil
	}
	for _, e := range resp.GetEvents() {
		cmd := exec.CommandContext(ctx, w.exec[0], w.exec[1:]...)
		cmd.Env = append(os.Environ(),
			fmt.Sprintf("ETCD_WATCH_REVISION=%d", resp.GetHeader().GetRevision()),
			fmt.Sprintf("ETCD_WATCH_EVENT_TYPE=%q", e.GetType()),
			fmt.Sprintf("ETCD_WATCH_KEY=%q", e.GetKv().GetKey()))
		s.passValue(cmd, e.GetKv())
		cmd.Stdout, cmd.Stderr = s.v.out, s.v.err
		if err := cmd.Run(); err != nil {
			if ctx.Err() != nil {
				return context.Cause(ctx)
			}
			termescape.Fprintf(s.v.err, "command %q error (%v)\n", w.exec, err)
			return reported{err, exitError}
		}
	}
	return nil
}

// passValue gives cmd a key's value in a variable or, beyond Linux's limit for those, as its input.
func (s *watchPrinter) passValue(cmd *exec.Cmd, kv *mvccpb.KeyValue) {
	variable := fmt.Sprintf("ETCD_WATCH_VALUE=%q", kv.GetValue())
	if len(variable) >= 128<<10 {
		variable, cmd.Stdin = "ETCD_WATCH_VALUE=", bytes.NewReader(kv.GetValue())
		fmt.Fprintf(s.v.err, "Warning: the value of %q is too large for ETCD_WATCH_VALUE; it is on standard input\n",
			kv.GetKey())
	}
	cmd.Env = append(cmd.Env, variable)
}

// cancelReason returns the reason for a canceled watch. For a compaction, it is the error that a
// read would return.
func cancelReason(resp *pb.WatchResponse) string {
	if resp.GetCompactRevision() != 0 {
		return "etcdserver: mvcc: required revision has been compacted"
	}
	if r := resp.GetCancelReason(); r != "" {
		return strings.TrimSpace(r)
	}
	return "no reason given"
}
