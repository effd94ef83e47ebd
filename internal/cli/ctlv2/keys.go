package ctlv2

import (
	"context"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/musterhq/muster/internal/cli/ctlv2/client"
)

// onKey makes a command's function of one request about args[0], whose answer it prints.
func (g *globals) onKey(ask func(context.Context, *client.Client, string) (*client.Response, error)) func(*cobra.Command, []string) error {
	return g.run(func(ctx context.Context, v *invocation, args []string) error {
		if len(args) == 0 {
			return errNoKey
		}
		r, err := v.answer(ctx, func(ctx context.Context, c *client.Client) (*client.Response, error) { return ask(ctx, c, args[0]) })
		if err != nil {
			return err
		}
		return v.showUnlessDir(r)
	})
}

// onValue is onKey for commands that take a value, from the input if it is no argument.
func (g *globals) onValue(ask func(_ context.Context, _ *client.Client, key, value string) (*client.Response, error)) func(*cobra.Command, []string) error {
	return g.run(func(ctx context.Context, v *invocation, args []string) error {
		if len(args) == 0 {
			return errNoKey
		}
		value, err := v.argument(args, 1)
		if err != nil {
			return err
		}
		r, err := v.answer(ctx, func(ctx context.Context, c *client.Client) (*client.Response, error) {
			return ask(ctx, c, args[0], value)
		})
		if err != nil {
			return err
		}
		return v.show(r)
	})
}

// answer asks the cluster. A refusal has the words and code of commands on keys.
func (v *invocation) answer(ctx context.Context, ask func(context.Context, *client.Client) (*client.Response, error)) (*client.Response, error) {
	ctx, c, err := v.open(ctx)
	if err != nil {
		return nil, err
	}
	r, err := ask(ctx, c)
	if err != nil {
		return nil, refused(exitServer, err)
	}
	return r, nil
}

func ttlFlag(f *pflag.FlagSet, ttl *int) {
	f.IntVar(ttl, "ttl", 0, "time to live in seconds; 0 for no end")
}

// readFlags adds what all reads have. --consistent is what --quorum was called before.
func readFlags(f *pflag.FlagSet, get *client.Get) {
	f.BoolVar(&get.Sorted, "sort", false, "sort the result")
	f.BoolVarP(&get.Quorum, "quorum", "q", false, "read what a majority has agreed on, not what one member knows")
	f.BoolVar(&get.Quorum, "consistent", false, "as --quorum")
}

func getCommand(g *globals) *cobra.Command {
	var get client.Get
	cmd := &cobra.Command{Use: "get <key>", Short: "Print the value of a key"}
	readFlags(cmd.Flags(), &get)
	cmd.RunE = g.run(func(ctx context.Context, v *invocation, args []string) error {
		if len(args) == 0 {
			return errNoKey
		}
		r, err := v.answer(ctx, func(ctx context.Context, c *client.Client) (*client.Response, error) { return c.Get(ctx, args[0], get) })
		if err != nil {
			return err
		}
		if r.Node.Dir {
			return plain("%s: is a directory", r.Node.Key)
		}
		return v.show(r)
	})
	return cmd
}

func lsCommand(g *globals) *cobra.Command {
	var get client.Get
	var markDirs bool
	cmd := &cobra.Command{Use: "ls [key]", Short: "List a directory; without a key, the top one"}
	f := cmd.Flags()
	readFlags(f, &get)
	f.BoolVarP(&get.Recursive, "recursive", "r", false, "list also what is in directories below")
	f.BoolVarP(&markDirs, "p", "p", false, "put a slash behind the names of directories")
	cmd.RunE = g.run(func(ctx context.Context, v *invocation, args []string) error {
		args = append(args, "/")
		r, err := v.answer(ctx, func(ctx context.Context, c *client.Client) (*client.Response, error) { return c.Get(ctx, args[0], get) })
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
		Long:  "Set the value of a key; without one, to what the input has. Put -- before a key whose value begins with a dash.",
	}
	f := cmd.Flags()
	ttlFlag(f, &put.TTL)
	f.StringVar(&put.PrevValue, "swap-with-value", "", "only if this is the value now")
	f.Uint64Var(&put.PrevIndex, "swap-with-index", 0, "only if this is the key's modified index now")
	cmd.RunE = g.onValue(func(ctx context.Context, c *client.Client, key, value string) (*client.Response, error) {
		put.Value = value
		return c.Put(ctx, key, put)
	})
	return cmd
}

func mkCommand(g *globals) *cobra.Command {
	put := client.Put{Exist: client.Absent}
	var inOrder bool
	cmd := &cobra.Command{Use: "mk <key> [value]", Short: "Make a new key"}
	ttlFlag(cmd.Flags(), &put.TTL)
	cmd.Flags().BoolVar(&inOrder, "in-order", false, "make a key in the directory <key>, named after those before it")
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
	cmd := &cobra.Command{Use: "update <key> [value]", Short: "Change the value of a key that is there"}
	ttlFlag(cmd.Flags(), &put.TTL)
	cmd.RunE = g.onValue(func(ctx context.Context, c *client.Client, key, value string) (*client.Response, error) {
		put.Value = value
		return c.Put(ctx, key, put)
	})
	return cmd
}

// dirCommand makes or changes a directory, depending on whether it must be there.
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
	f.BoolVar(&del.Dir, "dir", false, "also an empty directory")
	f.BoolVarP(&del.Recursive, "recursive", "r", false, "also a directory with all that is in it")
	f.StringVar(&del.PrevValue, "with-value", "", "only if this is the value now")
	f.Uint64Var(&del.PrevIndex, "with-index", 0, "only if this is the key's modified index now")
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
