package ctlv2

import (
	"context"
	"fmt"
	"path"
	"reflect"
	"strings"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/cmd/internal/cli/ctlv2/client"
	"github.com/musterhq/muster/internal/base/termescape"
)

const wantRole = "Please provide a role name"

func roleCommand(g *globals) *cobra.Command {
	return group("role", "Add, change and remove roles",
		&cobra.Command{Use: "add <role>", Short: "Add a role", RunE: g.withArgs(1, wantRole, addRole)},
		&cobra.Command{Use: "get <role>", Short: "Show a role's permissions", RunE: g.withArgs(1, wantRole, getRole)},
		&cobra.Command{Use: "list", Short: "List all roles", RunE: g.withArgs(0, "No arguments accepted", listNames((*client.Client).Roles))},
		&cobra.Command{Use: "remove <role>", Short: "Remove a role", RunE: g.withArgs(1, wantRole, removeRole)},
		rolePathCommand(g, "grant", "Grant a role access to a path", "Role unchanged; already granted\n",
			func(r *client.Role, change *client.Grants) { r.Grant = change }),
		rolePathCommand(g, "revoke", "Revoke a role's access to a path", "Role unchanged; already revoked\n",
			func(r *client.Role, change *client.Grants) { r.Revoke = change }),
	)
}

func addRole(ctx context.Context, v *invocation, c *client.Client, args []string) error {
	if _, err := c.Role(ctx, args[0]); err == nil {
		return plainError("Role %s already exists", args[0])
	}
	_, err := c.PutRole(ctx, client.Role{Name: args[0]})
	return v.confirm(err, "Role %s created\n", args[0])
}

func removeRole(ctx context.Context, v *invocation, c *client.Client, args []string) error {
	return v.confirm(c.RemoveRole(ctx, args[0]), "Role %s removed\n", args[0])
}

func getRole(ctx context.Context, v *invocation, c *client.Client, args []string) error {
	r, err := c.Role(ctx, args[0])
	paths := func(all []string) string {
		var b strings.Builder
		for _, p := range all {
			fmt.Fprintf(&b, "\t%s\n", p)
		}
		return b.String()
	}
	return v.confirm(err, "Role: %s\nKV Read:\n%sKV Write:\n%s", r.Name, paths(r.Grants.KV.Read), paths(r.Grants.KV.Write))
}

// rolePathCommand returns the "role grant" or "role revoke" command. The callback stores the paths
// in the request's Grant or Revoke field.
func rolePathCommand(g *globals, name, short, unchanged string, set func(*client.Role, *client.Grants)) *cobra.Command {
	var target string
	var read, write, both bool
	run := g.withArgs(1, wantRole, func(ctx context.Context, v *invocation, c *client.Client, args []string) error {
		before, err := c.Role(ctx, args[0])
		if err != nil {
			return err
		}
		change := &client.Grants{}
		if read || both {
			change.KV.Read = []string{target}
		}
		if write || both {
			change.KV.Write = []string{target}
		}
		r := client.Role{Name: args[0]}
		set(&r, change)
		after, err := c.PutRole(ctx, r)
		if err == nil && reflect.DeepEqual(before, after) {
			return v.confirm(nil, "%s", unchanged)
		}
		return v.confirm(err, "Role %s updated\n", args[0])
	})
	cmd := &cobra.Command{Use: name + " <role> --path PATH", Short: short, RunE: func(cmd *cobra.Command, args []string) error {
		if err := checkGrant(target, read, write, both); err != nil {
			return report(cmd, err)
		}
		return run(cmd, args)
	}}
	f := cmd.Flags()
	f.StringVar(&target, "path", "", "a key, or a key prefix followed by *")
	f.BoolVar(&read, "read", false, "read access")
	f.BoolVar(&write, "write", false, "write access")
	f.BoolVar(&both, "readwrite", false, "read and write access")
	f.BoolVar(&both, "rw", false, "alias for --readwrite")
	return cmd
}

func checkGrant(target string, kinds ...bool) error {
	if target == "" {
		return plainError("No path specified; please use `--path`")
	}
	clean := path.Clean("/" + target)
	if strings.HasSuffix(target, "/") && clean != "/" {
		clean += "/"
	}
	if clean != target {
		return plainError("Not canonical path; please use `--path=%s`", termescape.ShellWord(clean))
	}
	given := 0
	for _, k := range kinds {
		if k {
			given++
		}
	}
	if given != 1 {
		return plainError("Please specify exactly one of --read, --write or --readwrite")
	}
	return nil
}
