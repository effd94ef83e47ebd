package ctlv2

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"sync"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/cmd/internal/cli/ctlv2/client"
)

// watch calls fn for each change of key until fn returns false or an error.
func (v *invocation) watch(ctx context.Context, key string, after uint64, recursive bool, fn func(*client.Response) (more bool, err error)) error {
	_, c, err := v.open(ctx) // --total-timeout does not apply to the watch
	if err != nil {
		return err
	}
	var fnErr error
	err = c.Watch(ctx, key, after, recursive, func(r *client.Response) (more bool, err error) {
		more, fnErr = fn(r)
		return more, fnErr
	})
	if err == nil || fnErr != nil || ctx.Err() != nil {
		return err
	}
	return prefixedError(exitServer, err)
}

func watchCommand(g *globals) *cobra.Command {
	var forever, recursive bool
	var after uint64
	cmd := &cobra.Command{Use: "watch <key>", Short: "Wait for the next change of a key and print it"}
	f := cmd.Flags()
	f.BoolVarP(&forever, "forever", "f", false, "print all changes, until CTRL+C")
	f.Uint64Var(&after, "after-index", 0, "watch for changes after this index instead of only future changes")
	f.BoolVarP(&recursive, "recursive", "r", false, "also watch the keys under the directory <key>")
	cmd.RunE = g.run(func(ctx context.Context, v *invocation, args []string) error {
		if len(args) == 0 {
			return errNoKey
		}
		return v.watch(ctx, args[0], after, recursive, func(r *client.Response) (bool, error) {
			if r.Node.Dir {
				return true, nil
			}
			if recursive {
				if _, err := fmt.Fprintf(v.out, "[%s] %s\n", r.Action, r.Node.Key); err != nil {
					return false, err
				}
			}
			return forever, v.show(r)
		})
	})
	return cmd
}

func execWatchCommand(g *globals) *cobra.Command {
	var recursive bool
	var after uint64
	cmd := &cobra.Command{
		Use:   "exec-watch <key> -- <command> [args...]",
		Short: "Run a command for each change of a key",
		Long: `Run a command for each change of a key, until Ctrl-C. The command gets the environment variables
ETCD_WATCH_ACTION, ETCD_WATCH_KEY, ETCD_WATCH_VALUE and ETCD_WATCH_MODIFIED_INDEX. It starts without
waiting for the previous command to exit.`,
	}
	f := cmd.Flags()
	f.Uint64Var(&after, "after-index", 0, "watch for changes after this index instead of only future changes")
	f.BoolVarP(&recursive, "recursive", "r", false, "also watch the keys under the directory <key>")
	cmd.RunE = g.run(func(ctx context.Context, v *invocation, args []string) error {
		if len(args) < 2 {
			return badArgs("key and command to exec required")
		}
		var running sync.WaitGroup
		defer running.Wait()
		return v.watch(ctx, args[0], after, recursive, func(r *client.Response) (bool, error) {
			if r.Node.Dir {
				_, err := fmt.Fprintf(v.err, "Ignored dir %s change\n", r.Node.Key)
				return true, err
			}
			child := exec.Command(args[1], args[2:]...)
			child.Stdout, child.Stderr = v.out, v.err
			child.Env = append(os.Environ(),
				"ETCD_WATCH_ACTION="+r.Action, "ETCD_WATCH_KEY="+r.Node.Key, "ETCD_WATCH_VALUE="+r.Node.Value,
				fmt.Sprintf("ETCD_WATCH_MODIFIED_INDEX=%d", r.Node.ModifiedIndex))
			if err := child.Start(); err != nil {
				return false, plainError("%v", err)
			}
			running.Go(func() { _ = child.Wait() }) // the exit status is ignored
			return true, nil
		})
	})
	return cmd
}
