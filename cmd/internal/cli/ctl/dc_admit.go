package ctl

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/musterhq/muster/cmd/internal/support/connect"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/linkstate"
	"github.com/musterhq/muster/sdk"
)

func dcAdmitCommand(g *globals) *cobra.Command {
	var writer bool
	var keys []string
	var passwordFile string
	cmd := &cobra.Command{
		Use:   "admit DC",
		Short: "Let another data centre read this cluster's registry",
		Long: `Create the user and role link-DC, which may read this cluster's registry. The other data centre's 'muster link' logs in as that
user, with a certificate from 'muster pki issue client link-DC' or with a password. 'user delete link-DC' revokes the access.

With --writer, create the user copy-DC instead, which this cluster's own 'muster link DC' logs in as. That user may write only
the replicated data and the link's lock. The command may be repeated to add --keys.

In a cluster that issues its own certificates, use 'token create --for link' instead.`,
		Example: `  muster ctl dc admit us
  muster ctl dc admit us --keys /config/
  muster ctl dc admit eu --writer --keys /eu/config/`,
		RunE: g.onDC(dcResult{}, false, func(ctx context.Context, client *sdk.Client, dc string) (_ result, err error) {
			if err := checkLinkKeys(keys); err != nil {
				return nil, err
			}
			account := linkAccount(dc, writer, keys)
			if passwordFile != "" {
				if account.password, err = connect.ReadPassword(passwordFile); err != nil {
					return nil, badArgs("%v", err)
				}
			}
			own, err := linkstate.Identify(ctx, client)
			if err != nil {
				return nil, err
			}
			if own.Name == dc {
				return nil, &failure{code: exitError, text: fmt.Sprintf("%q is the name of this cluster's own data centre", dc), hint: "run the command in the other data centre"}
			}
			if err := linkstate.Mark(ctx, client); err != nil {
				return nil, err
			}
			changes, err := account.create(ctx, pb.NewAuthClient(client.Conn()))
			return dcResult{Name: dc, Changes: changes}, err
		}),
	}
	cmd.Flags().BoolVar(&writer, "writer", false, "create the user that writes the local replica of data centre DC, instead of a read-only user")
	cmd.Flags().StringArrayVar(&keys, "keys", nil, "key `prefix` that the user may also read (or write, with --writer); may be repeated")
	cmd.Flags().StringVar(&passwordFile, "new-password-file", "", "file with the user's password (default: no password, so the user needs a client certificate)")
	return cmd
}

func checkLinkKeys(keys []string) error {
	if slices.ContainsFunc(keys, func(k string) bool { return k == "" || strings.Contains(k, "=") }) {
		return badArgs("each --keys value must be a single key prefix in this cluster, such as /config/")
	}
	return nil
}

// A dcAccount is a role, and a user of the same name.
type dcAccount struct {
	prefixRole
	password string
}

func linkAccount(dc string, writer bool, keys []string) dcAccount {
	a := prefixRole{name: linkstate.ReaderRole + dc, read: append([]string{registry.Prefix}, keys...)}
	if writer {
		a = prefixRole{name: linkstate.WriterRole + dc, read: []string{linkstate.IdentityPrefix}, write: append([]string{linkstate.Root(dc), linkstate.StateRoot(dc)}, keys...)}
	}
	if len(keys) > 0 {
		// The link reads the state of other links to detect overlapping and circular replication.
		a.read = append(a.read, linkstate.StatePrefix)
	}
	return dcAccount{prefixRole: a}
}

// create creates the missing parts of the account and returns a description of the result.
func (a dcAccount) create(ctx context.Context, auth pb.AuthClient) (changes []string, err error) {
	grants, err := a.createRole(ctx, auth)
	if err != nil {
		return nil, err
	}
	for _, grant := range grants {
		changes = append(changes, fmt.Sprintf("user %s may %s", a.name, grant))
	}
	_, err = auth.UserAdd(ctx, &pb.AuthUserAddRequest{Name: a.name, Password: a.password, Options: &authpb.UserAddOptions{NoPassword: a.password == ""}})
	if isEtcdError(err, rpctypes.ErrGRPCUserAlreadyExist) {
		if a.password != "" {
			changes = append(changes, fmt.Sprintf("user %s already exists, so the password was not changed; to set a new password, delete the user first", a.name))
		}
	} else if err != nil {
		return nil, err
	}
	if _, err := auth.UserGrantRole(ctx, &pb.AuthUserGrantRoleRequest{User: a.name, Role: a.name}); err != nil {
		return nil, err
	}
	status, err := auth.AuthStatus(ctx, &pb.AuthStatusRequest{})
	if !status.GetEnabled() {
		changes = append(changes, "authentication is disabled in this cluster, so every client has full access")
	}
	return changes, err
}
