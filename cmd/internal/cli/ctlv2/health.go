package ctlv2

import (
	"context"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/cmd/internal/cli/ctlv2/client"
	"github.com/musterhq/muster/internal/base/retry"
)

// healthInterval is the time between the checks of cluster-health --forever.
const healthInterval = 10 * time.Second

func healthCommand(g *globals) *cobra.Command {
	var forever bool
	cmd := &cobra.Command{
		Use:   "cluster-health",
		Short: "Check the health of all members; the exit code is 5 if any is unhealthy",
		RunE: g.run(func(ctx context.Context, v *invocation, _ []string) error {
			v.debugf("Cluster-Endpoints: %s", strings.Join(v.client.Endpoints(), ", "))
			members, err := v.client.Members(v.startTimeout(ctx))
			if err != nil {
				fmt.Fprintln(v.out, "cluster may be unhealthy: failed to list members")
				return prefixedError(exitServer, err)
			}
			for {
				all := checkMembers(ctx, v.out, v.client, members)
				if !forever && !all {
					return &failure{code: exitUnhealthy}
				}
				if !forever {
					return nil
				}
				fmt.Fprintf(v.out, "\nnext check after 10 second...\n\n")
				if !retry.Sleep(ctx, healthInterval) {
					return ctx.Err()
				}
			}
		}),
	}
	cmd.Flags().BoolVarP(&forever, "forever", "f", false, "check every 10 seconds, until CTRL+C")
	return cmd
}

// checkMembers prints the health of each member and of the cluster, and reports whether all members
// are healthy.
func checkMembers(ctx context.Context, out io.Writer, c *client.Client, members []client.Member) (all bool) {
	healthy := 0
	for _, m := range members {
		if checkMember(ctx, out, c, m) {
			healthy++
		}
	}
	state := "degraded"
	switch healthy {
	case len(members):
		state = "healthy"
	case 0:
		state = "unavailable"
	}
	fmt.Fprintf(out, "cluster is %s\n", state)
	return healthy == len(members)
}

// checkMember prints and returns the health reported by the first of m's URLs that responds.
func checkMember(ctx context.Context, out io.Writer, c *client.Client, m client.Member) bool {
	if len(m.ClientURLs) == 0 {
		fmt.Fprintf(out, "member %s is unreachable: no available published client urls\n", m.ID)
		return false
	}
	for _, url := range m.ClientURLs {
		healthy, err := c.Healthy(ctx, url)
		switch {
		case err != nil:
			fmt.Fprintf(out, "failed to check the health of member %s on %s: %v\n", m.ID, url, err)
			continue
		case healthy:
			fmt.Fprintf(out, "member %s is healthy: got healthy result from %s\n", m.ID, url)
		default:
			fmt.Fprintf(out, "member %s is unhealthy: got unhealthy result from %s\n", m.ID, url)
		}
		return healthy
	}
	fmt.Fprintf(out, "member %s is unreachable: %v are all unreachable\n", m.ID, m.ClientURLs)
	return false
}
