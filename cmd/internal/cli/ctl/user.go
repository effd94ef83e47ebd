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

	"github.com/musterhq/muster/internal/base/termescape"
	"github.com/musterhq/muster/internal/files/textfile"
)

func userCommand(g *globals) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "user",
		Short: "Manage users and their roles",
		Long: `Manage users and their roles. A user has the permissions of the granted roles, and the root role
allows everything. Permissions are enforced only after "auth enable".`,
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
		Long: `Add a user. The command prompts for the password, because a password on the command line is visible
to other users of the host.`,
		Example: `  muster ctl user add alice
  # a user that authenticates with a client certificate of that common name
  muster ctl user add web-1 --no-password
  # the password from a file
  muster ctl user add alice --interactive=false < password`,
		RunE: g.runWithArgs(1, "user add command requires user name as its argument", func(ctx context.Context, v *invocation, args []string) error {
			req := &pb.AuthUserAddRequest{Name: args[0], Password: password, Options: &authpb.UserAddOptions{NoPassword: noPassword}}
			if password == "" && v.cmd.Flags().Changed("new-user-password") {
				return emptyPasswordError("--new-user-password is empty", "omit the flag to be prompted")
			}
			if !noPassword && password == "" {
				var given bool
				if req.Name, req.Password, given = strings.Cut(args[0], ":"); given && req.Name == "" {
					return badArgs("empty user name is not allowed")
				}
				if given && req.Password == "" {
					return emptyPasswordError(fmt.Sprintf("the password after '%s:' is empty", req.Name), "omit the colon to be prompted")
				}
				if !given {
					var err error
					if req.Password, err = newPassword(v, req.Name, interactive); err != nil {
						return err
					}
				}
			}
			return callAuthAndPrint(ctx, v, pb.AuthClient.UserAdd, req, confirmation[*pb.AuthUserAddResponse](fmt.Sprintf("User %s created", req.Name)))
		}),
	}
	cmd.Flags().BoolVar(&interactive, "interactive", true, "prompt for the password twice without echo; if false, read one word from standard input")
	cmd.Flags().StringVar(&password, "new-user-password", "", "password of the new user")
	cmd.Flags().BoolVar(&noPassword, "no-password", false, "create a user without a password, which authenticates with a client certificate")
	return cmd
}

func userDeleteCommand(g *globals) *cobra.Command {
	return &cobra.Command{
		Use:   "delete <user name>",
		Short: "Delete a user",
		Long: `Delete a user. The user's access ends immediately, and so do the enrollment tokens that it created
for root, members, backups or one client. Its other tokens stay in effect, and the command lists them.`,
		Example: `  muster ctl user delete alice`,
		RunE: g.runWithArgs(1, "user delete command requires user name as its argument", func(ctx context.Context, v *invocation, args []string) error {
			remaining, tokens := v.rootAccessAfter(ctx, args[0]), v.tokensBy(ctx, args[0])
			err := callAuthAndPrint(ctx, v, pb.AuthClient.UserDelete, &pb.AuthUserDeleteRequest{Name: args[0]},
				confirmation[*pb.AuthUserDeleteResponse](fmt.Sprintf("User %s deleted", args[0])))
			if err == nil {
				v.reportTokensBy(ctx, args[0], tokens)
				v.advise(remaining)
			}
			return err
		}),
	}
}

func userGetCommand(g *globals) *cobra.Command {
	var detail bool
	cmd := &cobra.Command{
		Use:     "get <user name>",
		Short:   "Show a user's roles",
		Long:    `Show a user's roles and, with --detail, their permissions.`,
		Example: `  muster ctl user get alice --detail`,
		RunE: g.runPrinting(roleResult{}, func(ctx context.Context, v *invocation, args []string) error {
			if len(args) != 1 {
				return badArgs("user get command requires user name as its argument")
			}
			req := &pb.AuthUserGetRequest{Name: args[0]}
			if !detail {
				return callAuthAndPrint(ctx, v, pb.AuthClient.UserGet, req, func(r *pb.AuthUserGetResponse) result {
					return authResult{r, func(t *text) {
						t.printf("User: %s\nRoles:", args[0])
						printEach(t, " %s", r.GetRoles())
						t.printf("\n")
					}, quotedListField("Roles", r.GetRoles())}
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
				if err := v.print(roleResult{role, name}); err != nil {
					return err
				}
			}
			return nil
		}),
	}
	cmd.Flags().BoolVar(&detail, "detail", false, "also show the permissions of each role")
	return cmd
}

func userListCommand(g *globals) *cobra.Command {
	return &cobra.Command{
		Use:     "list",
		Short:   "List the users",
		Long:    `List the users by name.`,
		Example: `  muster ctl user list`,
		RunE: g.runWithArgs(0, "user list command requires no arguments", func(ctx context.Context, v *invocation, _ []string) error {
			return callAuthAndPrint(ctx, v, pb.AuthClient.UserList, &pb.AuthUserListRequest{}, nameList("Users", (*pb.AuthUserListResponse).GetUsers))
		}),
	}
}

func userPasswordCommand(g *globals) *cobra.Command {
	var interactive bool
	cmd := &cobra.Command{
		Use:     "passwd <user name>",
		Short:   "Change a user's password",
		Long:    `Change a user's password. Clients that logged in with the old password must log in again.`,
		Example: `  muster ctl user passwd alice`,
		RunE: g.runWithArgs(1, "user passwd command requires user name as its argument", func(ctx context.Context, v *invocation, args []string) error {
			password, err := newPassword(v, args[0], interactive)
			if err != nil {
				return err
			}
			return callAuthAndPrint(ctx, v, pb.AuthClient.UserChangePassword, &pb.AuthUserChangePasswordRequest{Name: args[0], Password: password},
				confirmation[*pb.AuthUserChangePasswordResponse]("Password updated"))
		}),
	}
	cmd.Flags().BoolVar(&interactive, "interactive", true, "prompt for the password twice without echo; if false, read one word from standard input")
	return cmd
}

func userGrantRoleCommand(g *globals) *cobra.Command {
	return &cobra.Command{
		Use:     "grant-role <user name> <role name>",
		Short:   "Grant a role to a user",
		Long:    `Grant a role to a user, or to an enrolled identity such as client:anne.`,
		Example: `  muster ctl user grant-role alice app`,
		RunE: g.runWithArgs(2, "user grant command requires user name and role name as its argument", func(ctx context.Context, v *invocation, args []string) error {
			return callAuthAndPrint(ctx, v, pb.AuthClient.UserGrantRole, &pb.AuthUserGrantRoleRequest{User: args[0], Role: args[1]},
				confirmation[*pb.AuthUserGrantRoleResponse](fmt.Sprintf("Role %s is granted to user %s", args[1], args[0])))
		}),
	}
}

func userRevokeRoleCommand(g *globals) *cobra.Command {
	return &cobra.Command{
		Use:   "revoke-role <user name> <role name>",
		Short: "Revoke a role from a user",
		Long: `Revoke a role from a user or an enrolled identity. This takes effect immediately, including for
running watches.`,
		Example: `  muster ctl user revoke-role alice app`,
		RunE: g.runWithArgs(2, "user revoke-role requires user name and role name as its argument", func(ctx context.Context, v *invocation, args []string) error {
			remaining := v.tokensWithRole(ctx, args[0], args[1])
			if args[1] == rootRole {
				remaining += v.rootAccessAfter(ctx, args[0])
			}
			request := &pb.AuthUserRevokeRoleRequest{Name: args[0], Role: args[1]}
			err := callAuthAndPrint(ctx, v, pb.AuthClient.UserRevokeRole, request,
				confirmation[*pb.AuthUserRevokeRoleResponse](fmt.Sprintf("Role %s is revoked from user %s", args[1], args[0])))
			if err != nil {
				return err
			}
			if args[1] == rootRole {
				v.warnOfTokensBy(ctx, args[0])
			}
			v.advise(remaining)
			return nil
		}),
	}
}

// shortPassword is the length below which a new password causes a warning. As in etcd, shorter
// passwords are still accepted.
const shortPassword = 8

// emptyPasswordError returns the error for an empty password, which usually comes from an unset
// shell variable.
func emptyPasswordError(what, instead string) error {
	return &failure{code: exitArgs, text: what, hint: "if the password comes from a shell variable, check that the variable is set, or " + instead +
		"; for a user with a client certificate, use 'user add NAME --no-password'"}
}

// newPassword prompts for a password twice or, if interactive is false, reads one word from
// standard input.
func newPassword(v *invocation, user string, interactive bool) (string, error) {
	if !interactive {
		var word string
		_, err := fmt.Fscan(v.in, &word)
		if word = string(textfile.Decode([]byte(word))); word == "" {
			return "", &failure{
				code: exitInput, text: fmt.Sprintf("no password for user %s in the input", user), cause: err,
				hint: "standard input is empty; check the file or variable that supplies the password",
			}
		}
		// Fscan has replaced invalid bytes, so no U+FFFD counts as the author's.
		if textfile.IsGarbled(word, nil) {
			return "", &failure{code: exitInput, text: fmt.Sprintf("the password for user %s is not valid UTF-8", user), hint: "save the file as UTF-8"}
		}
		return word, nil
	}
	in := bufio.NewReader(v.in)
	password, err := AskSecret(v.in, in, v.err, fmt.Sprintf("Password of %s: ", user))
	if err != nil {
		return "", wrapFailure(exitArgs, "failed to ask password: %s", err)
	}
	if password == "" {
		return "", emptyPasswordError("empty password", "enter a password at the prompt")
	}
	again, err := AskSecret(v.in, in, v.err, fmt.Sprintf("Type password of %s again for confirmation: ", user))
	if err != nil {
		return "", wrapFailure(exitArgs, "failed to ask password: %s", err)
	}
	if again != password {
		return "", badArgs("given passwords are different")
	}
	if n := utf8.RuneCountInString(password); n < shortPassword {
		fmt.Fprintf(v.err, "Warning: a password of %d characters is easy to crack for anyone who obtains a backup\n", n)
	}
	return password, nil
}
