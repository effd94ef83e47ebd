package ctl

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/musterhq/muster/cmd/internal/settings"
	"github.com/musterhq/muster/cmd/internal/support/help"
	"github.com/musterhq/muster/core/archive/source"
	"github.com/musterhq/muster/internal/base/parse"
	"github.com/musterhq/muster/internal/base/termescape"
	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/protocol/enrolladmin"
	"github.com/musterhq/muster/internal/registry/consulnode"
)

const (
	rootRole = "root"
	// serviceForms describes the values of --services.
	serviceForms = "NAME, NAME.NAMESPACE, *.NAMESPACE, or NAMESPACE/NAME if the name has a dot"
)

// tokenFlags holds the flags of "token create".
type tokenFlags struct {
	kind, name      string
	roles, services []string
	noRoles         bool
	group           string
	ephemeral       bool
	freeAfter       time.Duration
	uses            int
	ttl             time.Duration
	link            linkTokenFlags
}

func tokenCreateCommand(g *globals) *cobra.Command {
	var t tokenFlags
	cmd := &cobra.Command{
		Use:   "create --for member|agent|link|client|backup",
		Short: "Create a token",
		Long: `Create a token. Only the token is printed on standard output; its ID, its expiry and the command
that uses it are printed on standard error. Keep the token secret until it is spent. Its expiry
limits only the enrollment: a host that has enrolled has access until it is revoked.

An agent may read the registry, and register its own host's instances of the --services. A client,
such as an application or an operator's laptop, has the permissions of its roles. A member receives
the CA keys, and with them full control of the cluster. A backup process is a client with the role
muster-backup, which --for backup creates: it may read everything, but write only its own status.

With --group, agents have the permissions of a host group, which can change later. With --ephemeral,
a new host may take the name of one that has gone, as autoscaled hosts and pods need to.

A token with --name enrolls only that name, and replaces an identity that already has it. Use one
for a host that was reinstalled or revoked, or to change the permissions of an enrolled host. The
token keeps that identity's services unless --services is given, and its roles unless --role or
--no-roles is given. If the cluster limits any host's services, an agent's token for an unknown name
needs --group or --services.`,
		Example: `  muster ctl token create --for member --uses 2
  muster ctl token create --for agent --services 'web,db.shop,*.test' \
    --uses 100 --ttl 1d
  muster ctl token create --for agent --group shop --ephemeral \
    --uses 10000 --ttl 90d
  muster ctl token create --for client --name anne --role root
  muster ctl token create --for backup --uses 2
  muster ctl token create --for link --dc us   # in eu, the source
  muster ctl token create --for link --dc eu --writer --own-dc us   # in us`,
		Args: noArgs(g),
		RunE: g.runPrinting(tokenCreated{}, func(ctx context.Context, v *invocation, _ []string) error {
			req, err := t.request(v.cmd.Flags())
			if err != nil {
				return err
			}
			if err := t.inherit(ctx, v, &req); err != nil {
				return err
			}
			command := enrollCommands[req.Kind]
			if req.Kind == enroll.Link {
				if command, err = t.link.prepare(ctx, v, &req); err != nil {
					return err
				}
			}
			if t.kind == forBackup {
				if command, err = prepareBackupToken(ctx, v); err != nil {
					return err
				}
			}
			resp, err := callEnrollment(ctx, v, enrolladmin.TokenCreate, req)
			if err != nil {
				return err
			}
			if list := termescape.ShellArgs(resp.Withheld...); list != "" {
				v.notef("Warning: the token lacks the stable address, which was set before a restore or recovery. "+
					"If that leads to this cluster, run %s, and create the token again.\n",
					termescape.Command("muster ctl pki address %s", list))
			}
			r := tokenCreated{Token: t.link.label(resp.Token), tokenRow: newTokenRow(&resp.Grant, time.Now()), Command: command}
			if err := v.print(r); err != nil {
				return err
			}
			r.describe(v)
			return nil
		}),
	}
	f := cmd.Flags()
	f.StringVar(&t.kind, "for", "", "what enrolls with the token: member, agent, link, client or backup")
	f.StringVar(&t.name, "name", "",
		"the only name that may enroll; the host replaces any identity of that name (default: any name that is "+
			"not taken)")
	f.StringSliceVar(&t.roles, "role", nil, "role to grant; only a client can have root; may be repeated (default: none, or those of the identity that --name replaces)")
	f.BoolVar(&t.noRoles, "no-roles", false, "do not keep the roles of the identity that --name replaces")
	f.StringSliceVar(&t.services, "services", nil, "services that an agent may register: "+serviceForms+" (default: all, or those of the identity that --name replaces)")
	f.StringVar(&t.group, "group", "", "host group whose permissions the agents get, in place of --services and --role")
	f.BoolVar(&t.ephemeral, "ephemeral", false, "free an agent's name when its host leaves or is lost, so that a new host can take it")
	f.DurationVar(&t.freeAfter, "free-after", enroll.DefaultFreeAfter,
		"with --ephemeral: how long a host must have been lost, not counting outages of the cluster")
	f.IntVar(&t.uses, "uses", 1, "number of hosts that may enroll")
	f.DurationVar(&t.ttl, "ttl", time.Hour, "time until the token expires, up to 365d")
	t.link.addFlags(f)
	help.Group(cmd, "Token", "for name uses ttl")
	help.Group(cmd, "Permissions", "group services role no-roles ephemeral free-after")
	help.Group(cmd, "Links", "dc own-dc writer keys")
	complete(cmd, "for", "member", "agent", "link", "client", forBackup)
	return cmd
}

// enrollCommands holds the command that uses a token of each kind, other than a link's.
var enrollCommands = map[enroll.Kind]string{
	enroll.Member: "muster server --enroll-file FILE --data-dir DIR",
	enroll.Agent:  "muster agent --enroll-file FILE",
	enroll.Client: "muster ctl enroll --enroll-file FILE",
}

// request validates the flags and returns the request that they describe.
func (t *tokenFlags) request(f *pflag.FlagSet) (req enroll.TokenRequest, err error) {
	req = enroll.TokenRequest{Kind: enroll.Kind(t.kind), Name: t.name, Uses: t.uses, TTL: t.ttl}
	if req.Kind == enroll.Agent {
		req.Name = consulnode.StoredName(t.name)
	}
	if t.kind == forBackup {
		if f.Changed("role") || f.Changed("services") || t.noRoles {
			return req, badArgs("--role, --no-roles and --services cannot be used with --for backup: the runner has only the role %s", source.Role)
		}
		req.Kind, t.roles = enroll.Client, []string{source.Role}
	}
	if err := checkNotEmpty(f, map[string][]string{"name": {t.name}, "role": t.roles, "services": t.services, "group": {t.group}}); err != nil {
		return req, err
	}
	if err := t.checkCombination(req.Kind); err != nil {
		return req, err
	}
	if f.Changed("free-after") && (!t.ephemeral || t.freeAfter <= 0) {
		return req, badArgs("--free-after needs --ephemeral, and a positive time such as 5m")
	}
	if err := t.link.check(f, req.Kind); err != nil {
		return req, err
	}
	if t.name == "" { // otherwise the roles may be inherited
		if err := t.checkRoles(req.Kind, t.roles); err != nil {
			return req, err
		}
	}
	if t.name != "" {
		if err := enroll.CheckName(req.Kind, req.Name); err != nil {
			return req, badArgs("--name: %v", err)
		}
	}
	req.Roles = slices.Compact(slices.Sorted(slices.Values(t.roles)))
	req.Group = t.group
	if t.ephemeral {
		req.Ephemeral = t.freeAfter
	}
	if req.Kind == enroll.Agent && t.group == "" {
		req.Services, err = parseServicePatterns(t.services)
	}
	return req, err
}

func (t *tokenFlags) checkCombination(kind enroll.Kind) error {
	switch {
	case kind == "":
		return badArgs("token create needs --for member, agent, link, client or backup")
	case !kind.Valid():
		return badArgs("invalid --for %.40q: specify member, agent, link, client or backup", t.kind)
	case t.uses < 1:
		return badArgs("invalid --uses %d: it must be at least 1", t.uses)
	case t.ttl <= 0:
		return badArgs("invalid --ttl %v: every token expires, so specify a time such as 1h or 30d", t.ttl)
	case t.name != "" && t.uses > 1:
		return badArgs("--name and --uses %d cannot be used together: a name belongs to one machine", t.uses)
	case len(t.services) > 0 && (kind == enroll.Member || kind == enroll.Client):
		return badArgs("--services cannot be used with --for %s: it limits what an agent may register", kind)
	case len(t.roles) > 0 && kind == enroll.Member:
		return badArgs("--role cannot be used with --for member: a member has no roles")
	case slices.Contains(t.roles, rootRole) && kind != enroll.Client:
		return badArgs("--role root cannot be used with --for %s: only a client may have that role", kind)
	case kind != enroll.Agent && (t.group != "" || t.ephemeral):
		return badArgs("--group and --ephemeral need --for agent")
	case t.group != "" && (len(t.services)+len(t.roles) > 0 || t.noRoles):
		return badArgs("--group cannot be used with --services, --role or --no-roles: change the group with 'host-group grant'")
	case t.noRoles && len(t.roles) > 0:
		return badArgs("--role and --no-roles cannot be used together")
	case t.noRoles && t.name == "":
		return badArgs("--no-roles needs --name: other tokens have only the roles of --role")
	}
	return nil
}

// checkRoles returns an error if a client or a link would unintentionally get no role.
func (t *tokenFlags) checkRoles(kind enroll.Kind, roles []string) error {
	switch {
	case len(roles) > 0 || t.noRoles:
	case kind == enroll.Client:
		return &failure{code: exitArgs, text: "a client token needs --role, because a client without a role may do nothing", hint: "'role list' shows the roles; an administrator needs --role root"}
	case kind == enroll.Link && t.link.dc == "":
		return errLinkNeedsDC
	}
	return nil
}

// inherit completes req with the rights of the identity that it replaces, as far as the flags do
// not specify them. That identity may be revoked.
func (t *tokenFlags) inherit(ctx context.Context, v *invocation, req *enroll.TokenRequest) error {
	if req.Name == "" || req.Kind == enroll.Member {
		return nil
	}
	old, err := v.findIdentity(ctx, enroll.User(req.Kind, req.Name))
	if err != nil {
		return err
	}
	switch {
	case old != nil:
		err = t.keepRights(ctx, v, old, req)
	case req.Kind == enroll.Agent && t.group == "" && len(t.services) == 0:
		err = v.checkNoHostIsConfined(ctx, req.Name)
	}
	if err != nil {
		return err
	}
	if old != nil && old.IsAdmin() && !slices.Contains(req.Roles, rootRole) {
		last, err := v.isLastAdministrator(ctx, old)
		if err != nil {
			return err
		}
		if last {
			v.notef("Warning: %s is the last identity with the root role, and loses that role when this token is used. "+
				"Enroll another first, with 'token create --for client --role root', or you may have to restart a member with --new-admin-profile.\n", old.User())
		}
		v.advise(v.rootAccessAfterAdmin(ctx, old.User()))
	}
	return t.checkRoles(req.Kind, req.Roles)
}

// checkNoHostIsConfined decides whether the token for an unknown name may allow all services. If the
// cluster confines hosts, the caller expected to keep the permissions of a host whose name is
// mistyped, or was lost in a restore.
func (v *invocation) checkNoHostIsConfined(ctx context.Context, name string) error {
	groups, err := callEnrollment(ctx, v, enrolladmin.GroupList, enroll.Empty{})
	if err != nil {
		return err
	}
	if len(groups) == 0 {
		hosts, err := v.identities(ctx, enroll.User(enroll.Agent, ""))
		isConfined := func(id enroll.Identity) bool { return !slices.Contains(id.Services, settings.AllServices) }
		if err != nil || !slices.ContainsFunc(hosts, isConfined) {
			return err
		}
	}
	return &failure{
		code: exitArgs,
		text: "there is no identity " + enroll.User(enroll.Agent, name) + " whose permissions the token could keep",
		hint: "check the name with 'identity list', or add --group GROUP or --services NAMES; '*' allows all",
	}
}

// keepRights is inherit for an existing identity. If an unused token is about to change its rights,
// those of that token count, so that using both tokens in turn loses nothing.
func (t *tokenFlags) keepRights(ctx context.Context, v *invocation, old *enroll.Identity, req *enroll.TokenRequest) error {
	grants, err := callEnrollment(ctx, v, enrolladmin.TokenList, enroll.Empty{})
	if err != nil {
		return err
	}
	kept, source, serial := old.Rights, old.User(), old.Fence
	for _, g := range grants {
		if g.Kind == old.Kind && g.Name == old.Name && g.Serial > serial && g.IsUsable(time.Now().UnixNano()) {
			kept, source, serial = g.Rights, "the unused token "+g.ID+" for "+old.User(), g.Serial
		}
	}
	if !v.cmd.Flags().Changed("ephemeral") {
		req.Ephemeral = kept.Ephemeral
	}
	switch {
	case t.group != "":
		return nil
	case kept.Group != "" && len(t.services)+len(t.roles) == 0 && !t.noRoles:
		req.Group, req.Services = kept.Group, nil
		return nil
	case kept.Group != "":
		v.notef("Warning: the token takes the host out of the group %s. To change the whole group, use 'host-group grant'.\n", kept.Group)
	}
	if req.Kind == enroll.Agent && len(t.services) == 0 {
		req.Services = kept.Services
		v.notef("The token keeps the services of %s; --services replaces them.\n", source)
	}
	if len(kept.Roles) > 0 && len(t.roles) == 0 && !t.noRoles {
		req.Roles = kept.Roles
		v.notef("The token keeps the roles of %s; --role or --no-roles replaces them.\n", source)
	}
	return nil
}

// parseServicePatterns is parseServices for a token, which allows all services by default.
func parseServicePatterns(values []string) ([]string, error) {
	if len(values) == 0 {
		return []string{settings.AllServices}, nil
	}
	return parseServices(values)
}

func parseServices(values []string) ([]string, error) {
	patterns, err := settings.ParseServices(values)
	return patterns, wrapFailure(exitArgs, "", err)
}

// warnOfServiceNames warns if the command has a list in --services that is probably mistyped.
func (v *invocation) warnOfServiceNames() {
	names, _ := v.cmd.Flags().GetStringSlice("services") // none if the command has no such list
	if warning := parse.FullWidthName(strings.Join(names, ",")); warning != "" {
		v.notef("Warning: --services: %s\n", warning)
	}
}
