package ctl

import (
	"bufio"
	"context"
	"fmt"
	"strings"
	"unicode/utf8"

	"github.com/spf13/cobra"
	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/internal/termescape"
)

func userCommand(g *globals) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "user",
		Short: "Who may log in, and with which roles",
		Long: `Who may log in, and with which roles. A user may do what the roles granted to him open; root, with the role root, may do
everything. Users count once they are turned on: "auth enable".`,
		Example: `  muster ctl user add alice
  muster ctl user grant-role alice app
  muster ctl user get alice --detail`,
	}
	cmd.AddCommand(userAddCommand(g), userDeleteCommand(g), userGetCommand(g), userListCommand(g), userPasswordCommand(g),
		userGrantRoleCommand(g), userRevokeRoleCommand(g))
	return cmd
}

func userAddCommand(g *globals) *cobra.Command {
	var interactive, noPassword bool
	var password string
	cmd := &cobra.Command{
		Use:   "add <user name or user:password>",
		Short: "Add a user",
		Long:  `Add a user. The password is asked for; what stands on a command line is seen by everybody on the machine.`,
		Example: `  muster ctl user add alice
  # for one who comes with a client certificate of that common name
  muster ctl user add web-1 --no-password
  # the password from a file
  muster ctl user add alice --interactive=false < password`,
		RunE: g.run(func(ctx context.Context, v *invocation, args []string) error {
			if len(args) != 1 {
				return badArgs("user add command requires user name as its argument")
			}
			req := &pb.AuthUserAddRequest{Name: args[0], Password: password, Options: &authpb.UserAddOptions{NoPassword: noPassword}}
			if password == "" && v.cmd.Flags().Changed("new-user-password") {
				return noPasswordGiven("--new-user-password is empty", "leave the flag out to be asked")
			}
			if !noPassword && password == "" {
				var given bool
				if req.Name, req.Password, given = strings.Cut(args[0], ":"); given && req.Name == "" {
					return badArgs("empty user name is not allowed")
				}
				if given && req.Password == "" {
					return noPasswordGiven(fmt.Sprintf("the password after %s: is empty", req.Name), "give the name alone to be asked")
				}
				if !given {
					var err error
					if req.Password, err = newPassword(v, req.Name, interactive); err != nil {
						return err
					}
				}
			}
			return askAuth(ctx, v, pb.AuthClient.UserAdd, req, tells[*pb.AuthUserAddResponse](fmt.Sprintf("User %s created", req.Name)))
		}),
	}
	cmd.Flags().BoolVar(&interactive, "interactive", true, "ask twice and don't show it; false: take a word from the input")
	cmd.Flags().StringVar(&password, "new-user-password", "", "the password")
	cmd.Flags().BoolVar(&noPassword, "no-password", false, "no password: the user comes with a client certificate")
	return cmd
}

func userDeleteCommand(g *globals) *cobra.Command {
	return &cobra.Command{
		Use:     "delete <user name>",
		Short:   "Delete a user",
		Long:    `Delete a user. What he is doing ends at once.`,
		Example: `  muster ctl user delete alice`,
		RunE: g.run(func(ctx context.Context, v *invocation, args []string) error {
			if len(args) != 1 {
				return badArgs("user delete command requires user name as its argument")
			}
			return askAuth(ctx, v, pb.AuthClient.UserDelete, &pb.AuthUserDeleteRequest{Name: args[0]},
				tells[*pb.AuthUserDeleteResponse](fmt.Sprintf("User %s deleted", args[0])))
		}),
	}
}

func userGetCommand(g *globals) *cobra.Command {
	var detail bool
	cmd := &cobra.Command{
		Use:     "get <user name>",
		Short:   "Show a user's roles",
		Long:    `Show a user's roles, and with --detail what they open.`,
		Example: `  muster ctl user get alice --detail`,
		RunE: g.printing(roleResult{}, func(ctx context.Context, v *invocation, p Printer, args []string) error {
			if len(args) != 1 {
				return badArgs("user get command requires user name as its argument")
			}
			req := &pb.AuthUserGetRequest{Name: args[0]}
			if !detail {
				return askAuth(ctx, v, pb.AuthClient.UserGet, req, func(r *pb.AuthUserGetResponse) result {
					return authAnswer{r, func(t *text) {
						t.printf("User: %s\nRoles:", args[0])
						for _, role := range r.GetRoles() {
							t.printf(" %s", role)
						}
						t.printf("\n")
					}, quoted("Roles", r.GetRoles())}
				})
			}
			user, err := callAuth(ctx, v, pb.AuthClient.UserGet, req)
			if err != nil {
				return err
			}
			termescape.Fprintf(v.out, "User: %s\n", args[0])
			for _, name := range user.GetRoles() {
				role, err := callAuth(ctx, v, pb.AuthClient.RoleGet, &pb.AuthRoleGetRequest{Role: name})
				if err != nil {
					return err
				}
				fmt.Fprintln(v.out)
				if err := p.Print(roleResult{role, name}); err != nil {
					return err
				}
			}
			return nil
		}),
	}
	cmd.Flags().BoolVar(&detail, "detail", false, "with the permissions of each role")
	return cmd
}

func userListCommand(g *globals) *cobra.Command {
	return &cobra.Command{
		Use:     "list",
		Short:   "List the users",
		Long:    `List the users by name.`,
		Example: `  muster ctl user list`,
		RunE: g.run(func(ctx context.Context, v *invocation, args []string) error {
			if len(args) != 0 {
				return badArgs("user list command requires no arguments")
			}
			return askAuth(ctx, v, pb.AuthClient.UserList, &pb.AuthUserListRequest{}, names("Users", (*pb.AuthUserListResponse).GetUsers))
		}),
	}
}

func userPasswordCommand(g *globals) *cobra.Command {
	var interactive bool
	cmd := &cobra.Command{
		Use:     "passwd <user name>",
		Short:   "Change a user's password",
		Long:    `Change a user's password. Whoever is logged in with the old one has to log in again.`,
		Example: `  muster ctl user passwd alice`,
		RunE: g.run(func(ctx context.Context, v *invocation, args []string) error {
			if len(args) != 1 {
				return badArgs("user passwd command requires user name as its argument")
			}
			password, err := newPassword(v, args[0], interactive)
			if err != nil {
				return err
			}
			return askAuth(ctx, v, pb.AuthClient.UserChangePassword, &pb.AuthUserChangePasswordRequest{Name: args[0], Password: password},
				tells[*pb.AuthUserChangePasswordResponse]("Password updated"))
		}),
	}
	cmd.Flags().BoolVar(&interactive, "interactive", true, "ask twice and don't show it; false: take a word from the input")
	return cmd
}

func userGrantRoleCommand(g *globals) *cobra.Command {
	return &cobra.Command{
		Use:     "grant-role <user name> <role name>",
		Short:   "Grant a role to a user",
		Long:    `Grant a role to a user.`,
		Example: `  muster ctl user grant-role alice app`,
		RunE: g.run(func(ctx context.Context, v *invocation, args []string) error {
			if len(args) != 2 {
				return badArgs("user grant command requires user name and role name as its argument")
			}
			return askAuth(ctx, v, pb.AuthClient.UserGrantRole, &pb.AuthUserGrantRoleRequest{User: args[0], Role: args[1]},
				tells[*pb.AuthUserGrantRoleResponse](fmt.Sprintf("Role %s is granted to user %s", args[1], args[0])))
		}),
	}
}

func userRevokeRoleCommand(g *globals) *cobra.Command {
	return &cobra.Command{
		Use:     "revoke-role <user name> <role name>",
		Short:   "Take a role from a user",
		Long:    `Take a role from a user. What it opened is closed to him at once, running watches included.`,
		Example: `  muster ctl user revoke-role alice app`,
		RunE: g.run(func(ctx context.Context, v *invocation, args []string) error {
			if len(args) != 2 {
				return badArgs("user revoke-role requires user name and role name as its argument")
			}
			return askAuth(ctx, v, pb.AuthClient.UserRevokeRole, &pb.AuthUserRevokeRoleRequest{Name: args[0], Role: args[1]},
				tells[*pb.AuthUserRevokeRoleResponse](fmt.Sprintf("Role %s is revoked from user %s", args[1], args[0])))
		}),
	}
}

// shortPassword is how long one has to be for no warning. As in etcd, any length is taken.
const shortPassword = 8

// noPasswordGiven refuses an empty password, which mostly comes from a variable that isn't set.
func noPasswordGiven(what, instead string) error {
	return &failure{code: exitArgs, text: what, hint: "is the variable set that it comes from? Or " + instead +
		"; a user who comes with a client certificate has none: user add NAME --no-password"}
}

// newPassword asks for a password twice, or takes a word from the input.
func newPassword(v *invocation, user string, interactive bool) (string, error) {
	if !interactive {
		var word string
		_, err := fmt.Fscan(v.in, &word)
		if word = strings.TrimPrefix(word, "\uFEFF"); word == "" { // the mark that some editors begin a file with
			return "", &failure{
				code: exitInput, text: fmt.Sprintf("no password for user %s in the input", user), cause: err,
				hint: "the input is empty: is it the right file, or the variable set that it comes from?",
			}
		}
		if strings.ContainsAny(word, "\uFFFD\x00") { // what another encoding looks like
			return "", &failure{code: exitInput, text: fmt.Sprintf("the password for user %s is not in UTF-8", user), hint: "save the file as UTF-8"}
		}
		return word, nil
	}
	in := bufio.NewReader(v.in)
	password, err := askSecret(v, in, fmt.Sprintf("Password of %s: ", user))
	if err != nil {
		return "", failed(exitArgs, "failed to ask password: %s", err)
	}
	if password == "" {
		return "", noPasswordGiven("empty password", "type one")
	}
	again, err := askSecret(v, in, fmt.Sprintf("Type password of %s again for confirmation: ", user))
	if err != nil {
		return "", failed(exitArgs, "failed to ask password: %s", err)
	}
	if again != password {
		return "", badArgs("given passwords are different")
	}
	if n := utf8.RuneCountInString(password); n < shortPassword {
		fmt.Fprintf(v.err, "Warning: a password of %d characters is soon guessed by whoever gets hold of a backup\n", n)
	}
	return password, nil
}
