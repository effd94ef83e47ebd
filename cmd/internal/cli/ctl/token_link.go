package ctl

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/pflag"
	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/cmd/internal/support/calltimeout"
	"github.com/musterhq/muster/internal/base/termescape"
	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/protocol/enrolladmin"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/linkstate"
	"github.com/musterhq/muster/sdk"
)

// linkTokenFlags holds the flags of `token create --for link`, which stand in for `dc name` and
// `dc admit`.
type linkTokenFlags struct {
	dc, ownDC string
	writer    bool
	keys      []string
}

func (l *linkTokenFlags) addFlags(f *pflag.FlagSet) {
	f.StringVar(&l.dc, "dc", "", "for a link: `name` of the other data centre; the link may read this cluster's registry")
	f.BoolVar(&l.writer, "writer", false, "for a link: let it write this cluster's replica of --dc instead")
	f.StringArrayVar(&l.keys, "keys", nil, "for a link: key `prefix` that it may also read (or write, with --writer); may be repeated")
	f.StringVar(&l.ownDC, "own-dc", "", "for a link: `name` of this cluster's data centre, if it has none yet; --writer needs a name")
}

var errLinkNeedsDC = badArgs("a link's token needs the other data centre's name: add --dc NAME in the source cluster, or --dc NAME --writer in the cluster that keeps the replica")

// check rejects flags that do not suit a token of the given kind, and normalizes the names.
func (l *linkTokenFlags) check(f *pflag.FlagSet, kind enroll.Kind) (err error) {
	switch used := l.dc+l.ownDC != "" || l.writer || len(l.keys) > 0; {
	case kind != enroll.Link && used:
		return badArgs("--dc, --own-dc, --writer and --keys need --for link")
	case kind == enroll.Link && f.Changed("services"):
		return badArgs("--services cannot be used with --for link: it limits what an agent may register")
	case kind != enroll.Link, !used:
		return nil
	case l.dc == "":
		return errLinkNeedsDC
	}
	if l.dc, err = registry.ParseDC(l.dc); err != nil {
		return badArgs("--dc: %v", err)
	}
	if l.ownDC != "" {
		if l.ownDC, err = registry.ParseDC(l.ownDC); err != nil {
			return badArgs("--own-dc: %v", err)
		}
	}
	if l.dc == l.ownDC {
		return badArgs("--dc names the other data centre, so it must differ from --own-dc")
	}
	return checkLinkKeys(l.keys)
}

func (l *linkTokenFlags) account() dcAccount { return linkAccount(l.dc, l.writer, l.keys) }

// prepare names the cluster, creates the link's role and adds that role to q. It returns the
// command that uses the token. All steps are safe to repeat.
func (l *linkTokenFlags) prepare(ctx context.Context, v *invocation, q *enroll.TokenRequest) (command string, err error) {
	if l.dc == "" {
		return "muster link DC --enroll-file LOCAL-FILE --from-enroll-file SOURCE-FILE", nil
	}
	// Change nothing in a cluster that would refuse to create the token.
	if _, err := callEnrollment(ctx, v, enrolladmin.TokenList, enroll.Empty{}); err != nil {
		return "", err
	}
	client, err := v.open(ctx)
	if err != nil {
		return "", err
	}
	ctx, cancel := calltimeout.Context(ctx, v.g.commandTimeout)
	defer cancel()
	own, err := l.nameCluster(ctx, v, client)
	if err != nil {
		return "", err
	}
	account := l.account()
	auth := pb.NewAuthClient(client.Conn())
	if _, err := account.createRole(ctx, auth); err != nil {
		return "", err
	}
	role, err := auth.RoleGet(ctx, &pb.AuthRoleGetRequest{Role: account.name})
	if err != nil {
		return "", err
	}
	for line := range strings.Lines(account.describeRole(role.Perm)) {
		v.notef("%s\n", strings.TrimSuffix(line, "\n"))
	}
	if !slices.Contains(q.Roles, account.name) {
		q.Roles = append(q.Roles, account.name)
	}
	if l.writer {
		return "muster link " + l.dc + " --enroll-file FILE --from-enroll-file SOURCE-FILE", nil
	}
	return "muster link " + cmp.Or(own, "DC") + " --enroll-file LOCAL-FILE --from-enroll-file FILE", nil
}

// describeRole lists all permissions of the account's role, which the tokens of a data centre share.
// A permission that the account did not ask for comes with the command that removes it.
func (a dcAccount) describeRole(perms []*authpb.Permission) string {
	var b strings.Builder
	for _, p := range perms {
		key, end, verb := string(p.Key), string(p.RangeEnd), "write"
		if p.PermType == authpb.Permission_READ {
			verb = "read"
		}
		keys, isPrefix := termescape.Text(key), end == sdk.PrefixEnd(key)
		args := termescape.ShellArgs(a.name, key)
		switch {
		case isPrefix:
			args = termescape.WithFlags(args, "--prefix")
		case end == "":
			keys = "the key " + keys
		case end == "\x00":
			keys, args = "all keys from "+keys, termescape.WithFlags(args, "--from-key")
		default:
			keys, args = "the keys from "+keys+" to "+termescape.Text(end), termescape.ShellArgs(a.name, key, end)
		}
		fmt.Fprintf(&b, "Role %s may %s %s", a.name, verb, keys)
		if !isPrefix || !slices.Contains(a.read, key) && !slices.Contains(a.write, key) {
			fmt.Fprintf(&b, ", from an earlier grant. To remove it for all links with this role, run\n"+
				"  muster ctl role revoke-permission %s", args)
		}
		b.WriteByte('\n')
	}
	return b.String()
}

// nameCluster applies --own-dc, and returns the cluster's name. A source may remain unnamed.
func (l *linkTokenFlags) nameCluster(ctx context.Context, v *invocation, client *sdk.Client) (string, error) {
	own, err := linkstate.Identify(ctx, client)
	switch {
	case err != nil:
		return "", err
	case own.Name == l.dc:
		return "", &failure{code: exitError, text: fmt.Sprintf("%q is the name of this cluster's own data centre", l.dc), hint: "give the other data centre's name to --dc"}
	case own.Name != "" && l.ownDC != "" && own.Name != l.ownDC:
		return "", &failure{code: exitError, text: fmt.Sprintf("this data centre is already named %q", own.Name), hint: "omit --own-dc, or rename it with 'dc name --force'"}
	case own.Name == "" && l.ownDC != "":
		if err = setDCName(ctx, client, l.ownDC, false); err == nil {
			v.notef("This data centre is now named %s.\n", l.ownDC)
		}
	case own.Name == "" && l.writer:
		return "", &failure{code: exitError, text: "this cluster has no data centre name", hint: "add --own-dc NAME, with the name that the source's token got as --dc"}
	default:
		err = linkstate.Mark(ctx, client)
	}
	return cmp.Or(own.Name, l.ownDC), err
}

// label returns the token with its purpose, by which `muster link` tells its two tokens apart.
func (l *linkTokenFlags) label(text string) string {
	t, err := enroll.ParseToken(text)
	if err != nil || l.dc == "" {
		return text // a token of a newer format works without the label
	}
	t.Purpose = l.account().name
	return t.Encode()
}
