package ctlv2

import (
	"context"
	"fmt"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/musterhq/muster/cmd/internal/cli/ctlv2/client"
	"github.com/musterhq/muster/internal/keyspace"
)

// onKey returns a RunE function that calls the given callback with the key in args[0] and prints
// the response.
func (g *globals) onKey(do func(context.Context, *client.Client, string) (*client.Response, error)) func(*cobra.Command, []string) error {
	return g.run(func(ctx context.Context, v *invocation, args []string) error {
		if len(args) == 0 {
			return errNoKey
		}
		r, err := v.request(ctx, func(ctx context.Context, c *client.Client) (*client.Response, error) { return do(ctx, c, args[0]) })
		if err != nil {
			return err
		}
		v.warnIfSystem(r)
		return v.showUnlessDir(r)
	})
}

// warnIfSystem warns if r reports that Muster's own keys were deleted.
func (v *invocation) warnIfSystem(r *client.Response) {
	if r.Action != "delete" && r.Action != "compareAndDelete" || !strings.HasPrefix(r.Node.Key+"/", keyspace.Root) {
		return
	}
	fmt.Fprintf(v.err, "Warning: this delete reaches into /muster/, where Muster keeps services, drains, maintenance and policies.\n"+
		"To reverse it, run (without --yes for a preview):\n  muster ctl undo /muster/ --to %d --until %d --yes\n", r.Node.ModifiedIndex-1, r.Node.ModifiedIndex)
}

// onValue is like onKey for commands that also take a value, from args[1] or standard input.
func (g *globals) onValue(do func(_ context.Context, _ *client.Client, key, value string) (*client.Response, error)) func(*cobra.Command, []string) error {
	return g.run(func(ctx context.Context, v *invocation, args []string) error {
		if len(args) == 0 {
			return errNoKey
		}
		value, err := v.argument(args, 1)
		if err != nil {
			return err
		}
		r, err := v.request(ctx, func(ctx context.Context, c *client.Client) (*client.Response, error) {
			return do(ctx, c, args[0], value)
		})
		if err != nil {
			return err
		}
		return v.show(r)
	})
}

// request calls the given callback with the client, and formats any error with prefixedError.
func (v *invocation) request(ctx context.Context, do func(context.Context, *client.Client) (*client.Response, error)) (*client.Response, error) {
	ctx, c, err := v.open(ctx)
	if err != nil {
		return nil, err
	}
	r, err := do(ctx, c)
	if err != nil {
		return nil, prefixedError(exitServer, err)
	}
	return r, nil
}

func ttlFlag(f *pflag.FlagSet, ttl *int) {
	f.IntVar(ttl, "ttl", 0, "time to live in seconds (0: never expire)")
}

// readFlags adds the flags shared by get and ls. --consistent is the old name of --quorum.
func readFlags(f *pflag.FlagSet, get *client.Get) {
	f.BoolVar(&get.Sorted, "sort", false, "sort the result")
	f.BoolVarP(&get.Quorum, "quorum", "q", false, "perform a linearizable (quorum) read instead of reading one member's local state")
	f.BoolVar(&get.Quorum, "consistent", false, "alias for --quorum")
}

func getCommand(g *globals) *cobra.Command {
	var get client.Get
	cmd := &cobra.Command{Use: "get <key>", Short: "Print the value of a key"}
	readFlags(cmd.Flags(), &get)
	cmd.RunE = g.run(func(ctx context.Context, v *invocation, args []string) error {
		if len(args) == 0 {
			return errNoKey
		}
		r, err := v.request(ctx, func(ctx context.Context, c *client.Client) (*client.Response, error) { return c.Get(ctx, args[0], get) })
		if err != nil {
			return err
		}
		if r.Node.Dir {
			return plainError("%s: is a directory", r.Node.Key)
		}
		return v.show(r)
	})
	return cmd
}

func lsCommand(g *globals) *cobra.Command {
	var get client.Get
	var markDirs bool
	cmd := &cobra.Command{Use: "ls [key]", Short: "List a directory (default: the root)"}
	f := cmd.Flags()
	readFlags(f, &get)
	f.BoolVarP(&get.Recursive, "recursive", "r", false, "list subdirectories recursively")
	f.BoolVarP(&markDirs, "p", "p", false, "append a slash to directory names")
	cmd.RunE = g.run(func(ctx context.Context, v *invocation, args []string) error {
		args = append(args, "/")
		r, err := v.request(ctx, func(ctx context.Context, c *client.Client) (*client.Response, error) { return c.Get(ctx, args[0], get) })
		switch {
		case err != nil:
			return err
		case v.g.output != "simple":
			return v.show(r)
		case !r.Node.Dir:
			return v.list([]*client.Node{r.Node}, false)
		}
		return v.list(r.Node.Nodes, markDirs)
	})
	return cmd
}

func setCommand(g *globals) *cobra.Command {
	var put client.Put
	cmd := &cobra.Command{
		Use:   "set <key> [value]",
		Short: "Set the value of a key",
		Long: `Set the value of a key. If the value is omitted, it is read from standard input. Put -- before the
key if the value begins with a dash.`,
	}
	f := cmd.Flags()
	ttlFlag(f, &put.TTL)
	f.StringVar(&put.PrevValue, "swap-with-value", "", "proceed only if the key currently has this value")
	f.Uint64Var(&put.PrevIndex, "swap-with-index", 0, "proceed only if the key currently has this modified index")
	cmd.RunE = g.onValue(func(ctx context.Context, c *client.Client, key, value string) (*client.Response, error) {
		put.Value = value
		return c.Put(ctx, key, put)
	})
	return cmd
}

func mkCommand(g *globals) *cobra.Command {
	put := client.Put{Exist: client.Absent}
	var inOrder bool
	cmd := &cobra.Command{Use: "mk <key> [value]", Short: "Create a key"}
	ttlFlag(cmd.Flags(), &put.TTL)
	cmd.Flags().BoolVar(&inOrder, "in-order", false, "create a sequentially numbered key in the directory <key>")
	cmd.RunE = g.onValue(func(ctx context.Context, c *client.Client, key, value string) (*client.Response, error) {
		if inOrder {
			return c.Append(ctx, key, value, put.TTL)
		}
		put.Value = value
		return c.Put(ctx, key, put)
	})
	return cmd
}

func updateCommand(g *globals) *cobra.Command {
	put := client.Put{Exist: client.Present}
	cmd := &cobra.Command{Use: "update <key> [value]", Short: "Change the value of an existing key"}
	ttlFlag(cmd.Flags(), &put.TTL)
	cmd.RunE = g.onValue(func(ctx context.Context, c *client.Client, key, value string) (*client.Response, error) {
		put.Value = value
		return c.Put(ctx, key, put)
	})
	return cmd
}

// dirCommand returns a command that creates or updates a directory. The exist argument says whether
// the directory must already exist.
func dirCommand(g *globals, name, short string, exist client.Exist) *cobra.Command {
	put := client.Put{Dir: true, Exist: exist}
	cmd := &cobra.Command{Use: name + " <key>", Short: short}
	ttlFlag(cmd.Flags(), &put.TTL)
	cmd.RunE = g.onKey(func(ctx context.Context, c *client.Client, key string) (*client.Response, error) {
		return c.Put(ctx, key, put)
	})
	return cmd
}

func rmCommand(g *globals) *cobra.Command {
	var del client.Delete
	cmd := &cobra.Command{Use: "rm <key>", Short: "Remove a key or a directory"}
	f := cmd.Flags()
	f.BoolVar(&del.Dir, "dir", false, "allow removing an empty directory")
	f.BoolVarP(&del.Recursive, "recursive", "r", false, "allow removing a directory with all its contents")
	f.StringVar(&del.PrevValue, "with-value", "", "proceed only if the key currently has this value")
	f.Uint64Var(&del.PrevIndex, "with-index", 0, "proceed only if the key currently has this modified index")
	cmd.RunE = g.onKey(func(ctx context.Context, c *client.Client, key string) (*client.Response, error) {
		return c.Delete(ctx, key, del)
	})
	return cmd
}

func rmdirCommand(g *globals) *cobra.Command {
	return &cobra.Command{
		Use:   "rmdir <key>",
		Short: "Remove an empty directory, or a key",
		RunE: g.onKey(func(ctx context.Context, c *client.Client, key string) (*client.Response, error) {
			return c.Delete(ctx, key, client.Delete{Dir: true})
		}),
	}
}
