package ctl

import (
	"context"
	"maps"
	"path"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/cmd/internal/settings"
	"github.com/musterhq/muster/internal/base/termescape"
	"github.com/musterhq/muster/internal/client/paging"
	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/internal/protocol/enrolladmin"
	"github.com/musterhq/muster/internal/registry/consulnode"
	"github.com/musterhq/muster/sdk"
)

func hostGroupJoinCommand(g *globals) *cobra.Command {
	var token string
	var force bool
	cmd := &cobra.Command{
		Use:   "join GROUP [NODE...]",
		Short: "Move enrolled hosts or a token into a group",
		Long: `Move enrolled hosts into a group, whose permissions replace theirs. They need not enroll again. With
--token, the token moves with its future hosts, and the present ones that are in no other group.

If one of the hosts has an instance of a service that the group lacks, or that one of its Unix users
would lose, the command needs --force.`,
		Example: `  muster ctl host-group join shop h1 h2
  muster ctl host-group join shop --token 3f9a1c07be52`,
	}
	run := func(ctx context.Context, v *invocation, args []string) (_ result, err error) {
		if len(args) == 0 || (len(args) == 1 && !v.cmd.Flags().Changed("token")) {
			return nil, badArgs("host-group join needs the group's name, and hosts or --token")
		}
		c := enroll.GroupChange{Name: args[0]}
		for _, node := range args[1:] {
			c.Hosts = append(c.Hosts, consulnode.StoredName(node))
		}
		if v.cmd.Flags().Changed("token") {
			if c.Token, err = tokenID(token); err != nil {
				return nil, err
			}
		}
		return v.joinHostGroup(ctx, c, force)
	}
	cmd.RunE = g.runForResult(hostGroupsResult{}, run)
	cmd.Flags().StringVar(&token, "token", "", "ID of a token that joins, together with its hosts")
	cmd.Flags().BoolVar(&force, "force", false, "withdraw even a service that has instances")
	return cmd
}

func (v *invocation) joinHostGroup(ctx context.Context, c enroll.GroupChange, force bool) (result, error) {
	hosts, err := v.joiningHosts(ctx, c)
	if err == nil && !force {
		err = v.checkRunningServices(ctx, c.Name, hosts)
	}
	if err != nil {
		return nil, err
	}
	group, err := callEnrollment(ctx, v, enrolladmin.GroupChange, c)
	if err != nil {
		return nil, err
	}

	losses := map[string]bool{}
	for _, rights := range hosts {
		losses[lostRights(rights, group.Rights)] = true
	}
	delete(losses, "")
	for _, lost := range slices.Sorted(maps.Keys(losses)) {
		v.notef("Warning: hosts have lost %s. "+
			"If they need that, add it to the group with 'muster ctl host-group grant'.\n", lost)
	}
	return v.listed(newHostGroupsResult(group), ""), nil
}

// joiningHosts returns the present rights of the hosts that c moves, by node name.
func (v *invocation) joiningHosts(ctx context.Context, c enroll.GroupChange) (map[string]enroll.Rights, error) {
	var tokens []enroll.Grant
	all, err := v.identities(ctx, enroll.User(enroll.Agent, ""))
	if err == nil && c.Token != "" {
		tokens, err = callEnrollment(ctx, v, enrolladmin.TokenList, enroll.Empty{})
	}
	token := slices.IndexFunc(tokens, func(g enroll.Grant) bool { return g.ID == c.Token })

	hosts := map[string]enroll.Rights{}
	for _, id := range all {
		followsToken := token >= 0 && id.Token == c.Token && id.Group == tokens[token].Group
		if id.IsActive() && (followsToken || slices.Contains(c.Hosts, id.Name)) {
			hosts[id.Name] = id.Rights
		}
	}
	return hosts, err
}

// checkRunningServices returns an error if one of the hosts has an instance that it could no longer
// register in the group.
func (v *invocation) checkRunningServices(ctx context.Context, group string, hosts map[string]enroll.Rights) error {
	groups, err := callEnrollment(ctx, v, enrolladmin.GroupList, enroll.Empty{})
	i := slices.IndexFunc(groups, func(g enroll.GroupInfo) bool { return g.Group == group })
	if i < 0 || len(hosts) == 0 {
		return err // the member explains a missing group
	}

	running := map[string]bool{}
	needed := map[string][]string{} // the services to grant, by Unix user, or by "" for the group alone
	instances := paging.Range{
		Start: keyspace.Instances, End: sdk.PrefixEnd(keyspace.Instances),
		Limit: 1000, Timeout: v.g.commandTimeout, Shrink: true,
	}
	err = instances.Each(ctx, v.client, func(kv sdk.KV) {
		node, _ := keyspace.Claims(kv.Value)
		service := path.Dir(kv.Key[len(keyspace.Instances):])
		for _, user := range hosts[node].Losers(service, groups[i].Rights) {
			running[service], needed[user] = true, append(needed[user], service)
		}
	})
	if err != nil || len(running) == 0 {
		return err
	}

	var grants []string
	for _, user := range slices.Sorted(maps.Keys(needed)) {
		services := strings.Join(settings.ServiceNames(slices.Compact(slices.Sorted(slices.Values(needed[user])))), ",")
		grant := "muster ctl host-group grant " + group + " --services " + termescape.ShellWord(services)
		if user != "" {
			grant += " --unix-user " + termescape.ShellWord(user)
		}
		grants = append(grants, grant)
	}
	names := settings.ServiceNames(slices.Sorted(maps.Keys(running)))
	return &failure{
		code: exitError, text: "this would withdraw services that have instances: " + strings.Join(names, ", "),
		hint: "stop them first, add --force, or keep them with: " + strings.Join(grants, " && "),
	}
}
