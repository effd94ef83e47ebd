package ctlv2

import (
	"context"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/cmd/internal/cli/ctlv2/client"
	"github.com/musterhq/muster/internal/base/termescape"
)

func memberCommand(g *globals) *cobra.Command {
	return group("member", "List, add, remove and change members",
		&cobra.Command{Use: "list", Short: "List the members", RunE: g.withArgs(0, "No arguments accepted", listMembers)},
		&cobra.Command{Use: "add <name> <peerURL>", Short: "Add a member", RunE: g.withArgs(2, "Provide a name and a single member peerURL", addMember)},
		&cobra.Command{Use: "remove <memberID>", Short: "Remove a member", RunE: g.withArgs(1, "Provide a single member ID", removeMember)},
		&cobra.Command{
			Use: "update <memberID> <peerURLs>", Short: "Change the peer URLs of a member",
			RunE: g.withArgs(2, "Provide an ID and a list of comma separated peerURL (0xabcd http://example.com,http://example1.com)", updateMember),
		},
	)
}

// withArgs returns a RunE function for a member, user or role command that takes exactly n
// arguments. Errors are printed without a prefix.
func (g *globals) withArgs(n int, usage string, fn func(context.Context, *invocation, *client.Client, []string) error) func(*cobra.Command, []string) error {
	return g.run(func(ctx context.Context, v *invocation, args []string) error {
		if len(args) != n {
			return plainError("%s", usage)
		}
		ctx, c, err := v.open(ctx)
		if err != nil {
			return err
		}
		return fn(ctx, v, c, args)
	})
}

func listMembers(ctx context.Context, v *invocation, c *client.Client, _ []string) error {
	members, err := c.Members(ctx)
	if err != nil {
		return err
	}
	leader, err := c.Leader(ctx)
	if err != nil {
		return plainError("Failed to get leader:  %v", err)
	}
	for _, m := range members {
		peers := strings.Join(m.PeerURLs, ",")
		if m.Name == "" {
			fmt.Fprintf(v.out, "%s[unstarted]: peerURLs=%s\n", m.ID, peers)
			continue
		}
		fmt.Fprintf(v.out, "%s: name=%s peerURLs=%s clientURLs=%s isLeader=%v\n", m.ID, m.Name, peers, strings.Join(m.ClientURLs, ","), m.ID == leader.ID)
	}
	return nil
}

// addMember adds a member and prints the settings to start it with.
func addMember(ctx context.Context, v *invocation, c *client.Client, args []string) error {
	name := args[0]
	if !v.asEtcdctl {
		if err := checkSeveralVoters(ctx, c, name, args[1]); err != nil {
			return err
		}
	}
	added, err := c.AddMember(ctx, args[1])
	if err != nil {
		return err
	}
	fmt.Fprintf(v.out, "Added member named %s with ID %s to cluster\n", name, added.ID)
	members, err := c.Members(ctx)
	if err != nil {
		return err
	}
	var cluster []string
	for _, m := range members {
		if m.ID == added.ID {
			m.Name = name
		}
		for _, u := range m.PeerURLs {
			cluster = append(cluster, m.Name+"="+u)
		}
	}
	_, err = fmt.Fprintf(v.out, "\nETCD_NAME=%q\nETCD_INITIAL_CLUSTER=%q\nETCD_INITIAL_CLUSTER_STATE=\"existing\"\n", name, strings.Join(cluster, ","))
	return err
}

// checkSeveralVoters returns an error if the cluster has only one voter. Adding a second one would
// stop all writes until that has started. In a larger cluster, the members check the quorum.
func checkSeveralVoters(ctx context.Context, c *client.Client, name, peerURL string) error {
	voters, err := c.Voters(ctx)
	if err != nil || len(voters) != 1 {
		return err
	}
	word := termescape.ShellWord
	args := termescape.WithFlags(termescape.ShellArgs(name), "--peer-urls="+word(peerURL), "--learner")
	return plainError("%s was not added, because the cluster would need its vote for a quorum: start it with %s, "+
		"or run %s, start it, and run 'muster ctl --api 3 member promote ID'", name,
		termescape.Command("--join %s", word(strings.Join(voters[0].PeerURLs, ","))),
		termescape.Command("muster ctl --api 3 member add %s", args))
}

func removeMember(ctx context.Context, v *invocation, c *client.Client, args []string) error {
	id := args[0]
	members, err := c.Members(ctx)
	if err != nil {
		return plainError("Error while verifying ID against known members: %v", err)
	}
	known := false
	for _, m := range members {
		known = known || m.ID == id
		if m.Name == id {
			fmt.Fprintf(v.err, "Found a member named %s; if this is correct, please use its ID, eg:\n\tetcdctl member remove %s\n", m.Name, m.ID)
		}
	}
	if !known {
		return plainError("Couldn't find a member in the cluster with an ID of %s.", id)
	}
	if err := c.RemoveMember(ctx, id); err != nil {
		return plainError("Received an error trying to remove member %s: %v", id, err)
	}
	_, err = fmt.Fprintf(v.out, "Removed member %s from cluster\n", id)
	return err
}

func updateMember(ctx context.Context, v *invocation, c *client.Client, args []string) error {
	if err := c.UpdateMember(ctx, args[0], strings.Split(args[1], ",")); err != nil {
		return err
	}
	_, err := fmt.Fprintf(v.out, "Updated member with ID %s in cluster\n", args[0])
	return err
}
