package ctlv2

import (
	"context"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/internal/cli/ctlv2/client"
)

const wantUser = "Please provide a username"

func userCommand(g *globals) *cobra.Command {
	one := func(use, short string, fn func(context.Context, *invocation, *client.Client, string) error) *cobra.Command {
		return &cobra.Command{Use: use + " <user>", Short: short, RunE: g.exactly(1, wantUser, func(ctx context.Context, v *invocation, c *client.Client, args []string) error {
			return fn(ctx, v, c, args[0])
		})}
	}
	return group("user", "Add, change and remove users",
		passwordCommand(g, "add <user>", "Add a user: NAME[:PASSWORD]; asks for a password that isn't given", "User NAME created\n",
			func(v *invocation, user string) (string, string, error) { return v.credentials("New password: ", user) }),
		one("get", "Show a user's roles", getUser),
		&cobra.Command{Use: "list", Short: "List all users", RunE: g.exactly(0, "No arguments accepted", listNames((*client.Client).Users))},
		one("remove", "Remove a user", func(ctx context.Context, v *invocation, c *client.Client, name string) error {
			return v.done(c.RemoveUser(ctx, name), "User %s removed\n", name)
		}),
		userRolesCommand(g, "grant", "Give a user roles", (*client.Client).GrantRoles),
		userRolesCommand(g, "revoke", "Take roles from a user", (*client.Client).RevokeRoles),
		passwordCommand(g, "passwd <user>", "Change a user's password", "Password updated\n",
			func(v *invocation, name string) (string, string, error) {
				password, err := v.ask("New password: ")
				return name, password, err
			}),
	)
}

// done prints the line for a success.
func (v *invocation) done(err error, format string, args ...any) error {
	if err == nil {
		_, err = fmt.Fprintf(v.out, format, args...)
	}
	return err
}

func listNames(list func(*client.Client, context.Context) ([]string, error)) func(context.Context, *invocation, *client.Client, []string) error {
	return func(ctx context.Context, v *invocation, c *client.Client, _ []string) error {
		names, err := list(c, ctx)
		for _, name := range names {
			fmt.Fprintln(v.out, name)
		}
		return err
	}
}

// passwordCommand takes the name and password from ask, before it connects.
func passwordCommand(g *globals, use, short, done string, ask func(*invocation, string) (name, password string, err error)) *cobra.Command {
	return &cobra.Command{Use: use, Short: short, RunE: g.run(func(ctx context.Context, v *invocation, args []string) error {
		if len(args) != 1 {
			return plain(wantUser)
		}
		name, password, err := ask(v, args[0])
		if err != nil {
			return plain("Error reading password: %v", err)
		}
		ctx, c, err := v.open(ctx)
		if err != nil {
			return err
		}
		return v.done(c.SetPassword(ctx, name, password), "%s", strings.ReplaceAll(done, "NAME", name))
	})}
}

func getUser(ctx context.Context, v *invocation, c *client.Client, name string) error {
	u, err := c.User(ctx, name)
	// etcdctl puts a space more there for each role, and somebody may cut by it.
	return v.done(err, "User: %s\nRoles: %s%s\n", u.Name, strings.Repeat(" ", len(u.Roles)), strings.Join(u.Roles, " "))
}

func userRolesCommand(g *globals, name, short string, change func(*client.Client, context.Context, string, []string) error) *cobra.Command {
	var roles []string
	run := g.exactly(1, wantUser, func(ctx context.Context, v *invocation, c *client.Client, args []string) error {
		return v.done(change(c, ctx, args[0], roles), "User %s updated\n", args[0])
	})
	cmd := &cobra.Command{Use: name + " <user> --roles ROLE", Short: short, RunE: func(cmd *cobra.Command, args []string) error {
		if len(roles) == 0 {
			return report(cmd, plain("No roles specified; please use `--roles`"))
		}
		return run(cmd, args)
	}}
	cmd.Flags().StringSliceVar(&roles, "roles", nil, "the roles, separated by commas")
	return cmd
}

func authCommand(g *globals) *cobra.Command {
	set := func(on bool, done string) func(*cobra.Command, []string) error {
		return g.exactly(0, "No arguments accepted", func(ctx context.Context, v *invocation, c *client.Client, _ []string) error {
			return v.done(c.SetAuth(ctx, on), "%s", done)
		})
	}
	return group("auth", "Turn access control on and off",
		&cobra.Command{Use: "enable", Short: "Ask everybody for a password", RunE: set(true, "Authentication Enabled\n")},
		&cobra.Command{Use: "disable", Short: "Let everybody in", RunE: set(false, "Authentication Disabled\n")},
	)
}
