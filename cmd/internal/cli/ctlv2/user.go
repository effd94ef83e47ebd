package ctlv2

import (
	"context"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/cmd/internal/cli/ctlv2/client"
)

const wantUser = "Please provide a username"

func userCommand(g *globals) *cobra.Command {
	one := func(use, short string, fn func(context.Context, *invocation, *client.Client, string) error) *cobra.Command {
		return &cobra.Command{Use: use + " <user>", Short: short, RunE: g.withArgs(1, wantUser, func(ctx context.Context, v *invocation, c *client.Client, args []string) error {
			return fn(ctx, v, c, args[0])
		})}
	}
	return group("user", "Add, change and remove users",
		passwordCommand(g, "add <user>", "Add a user, given as NAME[:PASSWORD]; prompts for the password if it is omitted", "User NAME created\n",
			func(v *invocation, user string) (string, string, error) { return v.credentials("New password: ", user) }),
		one("get", "Show a user's roles", getUser),
		&cobra.Command{Use: "list", Short: "List all users", RunE: g.withArgs(0, "No arguments accepted", listNames((*client.Client).Users))},
		one("remove", "Remove a user", func(ctx context.Context, v *invocation, c *client.Client, name string) error {
			return v.confirm(c.RemoveUser(ctx, name), "User %s removed\n", name)
		}),
		userRolesCommand(g, "grant", "Grant roles to a user", (*client.Client).GrantRoles),
		userRolesCommand(g, "revoke", "Revoke roles from a user", (*client.Client).RevokeRoles),
		passwordCommand(g, "passwd <user>", "Change a user's password", "Password updated\n",
			func(v *invocation, name string) (string, string, error) {
				password, err := v.askPassword("New password: ")
				return name, password, err
			}),
	)
}

// confirm prints a success message if err is nil, and otherwise returns err.
func (v *invocation) confirm(err error, format string, args ...any) error {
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

// passwordCommand returns a command that sets a password. The command calls readPassword before it
// sends any request.
func passwordCommand(g *globals, use, short, done string, readPassword func(*invocation, string) (name, password string, err error)) *cobra.Command {
	return &cobra.Command{Use: use, Short: short, RunE: g.run(func(ctx context.Context, v *invocation, args []string) error {
		if len(args) != 1 {
			return plainError(wantUser)
		}
		name, password, err := readPassword(v, args[0])
		if err != nil {
			return plainError("Error reading password: %v", err)
		}
		ctx, c, err := v.open(ctx)
		if err != nil {
			return err
		}
		return v.confirm(c.SetPassword(ctx, name, password), "%s", strings.ReplaceAll(done, "NAME", name))
	})}
}

func getUser(ctx context.Context, v *invocation, c *client.Client, name string) error {
	u, err := c.User(ctx, name)
	// etcdctl prints one extra space per role, and scripts may depend on it.
	return v.confirm(err, "User: %s\nRoles: %s%s\n", u.Name, strings.Repeat(" ", len(u.Roles)), strings.Join(u.Roles, " "))
}

func userRolesCommand(g *globals, name, short string, change func(*client.Client, context.Context, string, []string) error) *cobra.Command {
	var roles []string
	run := g.withArgs(1, wantUser, func(ctx context.Context, v *invocation, c *client.Client, args []string) error {
		return v.confirm(change(c, ctx, args[0], roles), "User %s updated\n", args[0])
	})
	cmd := &cobra.Command{Use: name + " <user> --roles ROLE", Short: short, RunE: func(cmd *cobra.Command, args []string) error {
		if len(roles) == 0 {
			return report(cmd, plainError("No roles specified; please use `--roles`"))
		}
		return run(cmd, args)
	}}
	cmd.Flags().StringSliceVar(&roles, "roles", nil, "comma-separated role names")
	return cmd
}

func authCommand(g *globals) *cobra.Command {
	set := func(on bool, done string) func(*cobra.Command, []string) error {
		return g.withArgs(0, "No arguments accepted", func(ctx context.Context, v *invocation, c *client.Client, _ []string) error {
			return v.confirm(c.SetAuth(ctx, on), "%s", done)
		})
	}
	return group("auth", "Enable or disable authentication",
		&cobra.Command{Use: "enable", Short: "Enable authentication", RunE: set(true, "Authentication Enabled\n")},
		&cobra.Command{Use: "disable", Short: "Disable authentication", RunE: set(false, "Authentication Disabled\n")},
	)
}
