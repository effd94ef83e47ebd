package ctl

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/metadata"

	"github.com/musterhq/muster/internal/identity/profile"
	"github.com/musterhq/muster/sdk"
)

func endpointCommand(g *globals) *cobra.Command {
	var cluster bool
	cmd := &cobra.Command{
		Use:   "endpoint",
		Short: "Show the health and status of each endpoint",
		Long: `Show the health and status of each endpoint. With a profile and no --endpoints, these are the
cluster's present voting members.`,
		Example: `  muster ctl endpoint health --cluster
  muster ctl endpoint status --cluster -w table`,
	}
	cmd.PersistentFlags().BoolVar(&cluster, "cluster", false, "use all endpoints from the cluster's member list")
	cmd.AddCommand(endpointHealthCommand(g, &cluster), endpointStatusCommand(g, &cluster), endpointHashKVCommand(g, &cluster))
	return cmd
}

// targets returns the client and the endpoints to query. By default these are the endpoints in
// --endpoints. With a profile's endpoints, they are those of the present voting members. If the
// "cluster" argument is true, they are the client URLs of all members. It works without a quorum.
func (v *invocation) targets(ctx context.Context, cluster bool) (*sdk.Client, []string, error) {
	c, endpoints, _, err := v.targetsAndUnstarted(ctx, cluster)
	return c, endpoints, err
}

// targetsAndUnstarted is like targets. With a profile's endpoints, it also returns the peer URLs of
// the voting members that have never started, and so have no client URL.
func (v *invocation) targetsAndUnstarted(ctx context.Context, cluster bool) (c *sdk.Client, endpoints, unstarted []string, err error) {
	if c, err = v.open(ctx); err != nil || !cluster && !v.g.profileEndpoints {
		return c, v.g.endpoints, nil, err
	}
	_, list, err := v.localMembers(ctx)
	if cluster {
		for _, m := range list.GetMembers() {
			endpoints = append(endpoints, m.GetClientURLs()...)
		}
		return c, endpoints, nil, wrapFailure(exitError, "failed to fetch endpoints from etcd cluster member list: %s", err)
	}
	if err == nil {
		// The member that answered may be behind. The quorum knows better, if there is one.
		brief, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()
		if current, err := pb.NewClusterClient(c.Conn()).MemberList(brief, &pb.MemberListRequest{Linearizable: true}); err == nil {
			list = current
		}
	}
	v.clusterID = list.GetHeader().GetClusterId()
	for _, m := range list.GetMembers() {
		if !m.GetIsLearner() && len(m.GetClientURLs()) == 0 {
			unstarted = append(unstarted, strings.Join(m.GetPeerURLs(), ","))
		}
	}
	if endpoints = profile.ClientURLs(list.GetMembers()); len(endpoints) == 0 {
		endpoints = v.g.endpoints // each of them then shows why it does not answer
	}
	return c, endpoints, unstarted, nil
}

// checkCluster returns an error if a restored copy has answered in place of a member.
func (v *invocation) checkCluster(h *pb.ResponseHeader) error {
	if v.clusterID != 0 && h != nil && h.GetClusterId() != v.clusterID {
		return errOtherMember
	}
	return nil
}

var errOtherMember = errors.New("a member of another cluster answers at this address")

// routes is like targets, but for a command that needs only one member. It adds the profile's other
// endpoints, because a tunnel may be the only way to a member.
func (v *invocation) routes(ctx context.Context) (*sdk.Client, []string, error) {
	c, endpoints, err := v.targets(ctx, false)
	for _, e := range v.g.endpoints {
		if !slices.Contains(endpoints, e) {
			endpoints = append(endpoints, e)
		}
	}
	return c, endpoints, err
}

func endpointHealthCommand(g *globals, cluster *bool) *cobra.Command {
	return &cobra.Command{
		Use:   "health",
		Short: "Check the health of each endpoint",
		Long: `Check each endpoint with a linearizable read, which needs a quorum, and look for alarms. The exit
code is 1 if any endpoint is unhealthy.`,
		Example: `  muster ctl endpoint health
  muster ctl endpoint health --cluster -w table`,
		Args: noArgs(g),
		RunE: g.runPrinting(healthResult{}, func(ctx context.Context, v *invocation, _ []string) error {
			client, endpoints, unstarted, err := v.targetsAndUnstarted(ctx, *cluster)
			if err != nil {
				return err
			}
			all := make(healthResult, len(endpoints))
			inParallel(endpoints, func(i int, e string) { all[i] = v.health(ctx, client, e) })
			for _, urls := range unstarted {
				all = append(all, endpointHealth{Endpoint: urls, Error: "the member with this peer URL has not started", advice: []string{"start or remove the members that 'member list' shows as unstarted"}})
			}
			if err := v.print(all); err != nil {
				return err
			}
			healthy := true
			var advice []string
			for _, h := range all {
				if h.Error == "" {
					continue
				}
				healthy = false
				for _, a := range h.advice {
					if !slices.Contains(advice, a) {
						advice = append(advice, a)
					}
				}
				if g.format == "simple" && h.refused {
					fmt.Fprintf(v.err, "%s cannot be checked: %s\n", h.Endpoint, h.Error)
				} else if g.format == "simple" {
					fmt.Fprintf(v.err, "%s is unhealthy: failed to commit proposal: %s\n", h.Endpoint, h.Error)
				}
			}
			if !slices.ContainsFunc(all, func(h endpointHealth) bool { return !h.refused }) && len(all) > 0 {
				return &failure{code: exitError, text: "cannot check the cluster's health", hint: strings.Join(advice, "; ")}
			}
			if !healthy {
				return &failure{code: exitError, text: "unhealthy cluster", hint: strings.Join(advice, "; ")}
			}
			return nil
		}),
	}
}

func (v *invocation) health(ctx context.Context, client *sdk.Client, endpoint string) endpointHealth {
	h := endpointHealth{Endpoint: endpoint, advice: []string{"for each unhealthy endpoint, check that the member is running and reachable, and read its log"}}
	conn, err := client.ConnTo(endpoint)
	if err != nil {
		h.Error = message(err)
		return h
	}
	start := time.Now()
	// Require a leader, so that a member without one fails at once instead of timing out.
	leaderCtx := metadata.AppendToOutgoingContext(ctx, rpctypes.MetadataRequireLeaderKey, rpctypes.MetadataHasLeader)
	_, err = call(leaderCtx, v, pb.NewKVClient(conn).Range, &pb.RangeRequest{Key: []byte("health")})
	h.Took = time.Since(start).String()
	// A permission error also proves that the quorum responded.
	if err != nil && !errors.Is(err, sdk.ErrPermissionDenied) {
		h.Error = message(err)
		if advice := v.g.enrollAdvice(ctx, endpoint); advice != "" {
			h.advice, h.refused = []string{advice}, true
		} else if !AsEtcdctl(os.Args[0]) && v.g.guessesEndpoint() && strings.Contains(h.Error, "connection refused") {
			h.advice, h.refused = []string{guessAdvice()}, true
		} else if waits := v.g.startupStatus(ctx, endpoint, hintTimeout); waits != "" {
			h.Error, h.advice = startingPrefix+waits, nil
		} else if errors.Is(err, sdk.ErrNoLeader) {
			h.advice = []string{adviceNoLeader}
		} else if errors.Is(err, sdk.ErrUnauthenticated) {
			h.advice = []string{adviceLogin}
		} else if errors.Is(err, sdk.ErrTooManyRequests) {
			h.advice = []string{throttledAdvice(err, v.g)}
		} else if strings.Contains(h.Error, "corrupt cluster") {
			h.advice = []string{adviceCorrupt}
		}
		return h
	}
	alarms, err := call(ctx, v, pb.NewMaintenanceClient(conn).Alarm, &pb.AlarmRequest{Action: pb.AlarmRequest_GET})
	switch foreign := v.checkCluster(alarms.GetHeader()); {
	case foreign != nil:
		h.Error = foreign.Error()
	case err != nil:
		h.Error = "Unable to fetch the alarm list"
	case len(alarms.GetAlarms()) > 0:
		h.Error, h.advice = "Active Alarm(s): ", nil
		for _, a := range alarms.GetAlarms() {
			h.Error += a.GetAlarm().String() + " "
			switch a.GetAlarm() {
			case pb.AlarmType_NOSPACE:
				h.advice = append(h.advice, adviceNoSpace)
			case pb.AlarmType_CORRUPT:
				h.advice = append(h.advice, adviceCorrupt)
			}
		}
	default:
		h.Health = true
	}
	return h
}

func endpointStatusCommand(g *globals, cluster *bool) *cobra.Command {
	return &cobra.Command{
		Use:   "status",
		Short: "Show the status of each endpoint",
		Long: `Show the status of each endpoint: address, ID, version, storage version, size, size in use,
percentage not in use, quota, whether it is the leader, whether it is a learner, raft term, raft
index, applied index, errors, downgrade target and whether a downgrade is in progress. -w fields and
-w json add the store's revision.`,
		Example: `  muster ctl endpoint status
  muster ctl endpoint status --cluster -w table`,
		Args: noArgs(g),
		RunE: g.runPrinting(statusResult{}, func(ctx context.Context, v *invocation, _ []string) error {
			_, endpoints, err := v.targets(ctx, *cluster)
			if err != nil {
				return err
			}
			var all statusResult
			var failures []error
			for _, e := range endpoints {
				_, resp, err := callForDiagnosis(ctx, v, func(ctx context.Context, c *sdk.Client) (*pb.StatusResponse, error) {
					return v.localStatus(ctx, c, e)
				})
				if err != nil {
					reason := message(err)
					if waits := v.g.startupStatus(ctx, e, hintTimeout); waits != "" {
						reason = startingPrefix + waits
					}
					fmt.Fprintf(v.err, "Failed to get the status of endpoint %s (%s)\n", e, reason)
					failures = append(failures, err)
					continue
				}
				all = append(all, endpointStatus{e, resp})
			}
			if err := v.print(all); err != nil {
				return err
			}
			if len(failures) > 0 {
				return reported{errors.Join(failures...), exitError}
			}
			return nil
		}),
	}
}

func (v *invocation) status(ctx context.Context, client *sdk.Client, endpoint string) (*pb.StatusResponse, error) {
	conn, err := client.ConnTo(endpoint)
	if err != nil {
		return nil, err
	}
	resp, err := call(ctx, v, pb.NewMaintenanceClient(conn).Status, &pb.StatusRequest{})
	return resp, cmp.Or(err, v.checkCluster(resp.GetHeader()))
}
