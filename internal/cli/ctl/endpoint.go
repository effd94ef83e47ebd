package ctl

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/spf13/cobra"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/metadata"

	"github.com/musterhq/muster/sdk"
)

func endpointCommand(g *globals) *cobra.Command {
	var cluster bool
	cmd := &cobra.Command{
		Use:   "endpoint",
		Short: "Show the health and status of each endpoint",
		Example: `  muster ctl endpoint health --cluster
  muster ctl endpoint status --cluster -w table`,
	}
	cmd.PersistentFlags().BoolVar(&cluster, "cluster", false, "use all endpoints from the cluster's member list")
	cmd.AddCommand(endpointHealthCommand(g, &cluster), endpointStatusCommand(g, &cluster), endpointHashKVCommand(g, &cluster))
	return cmd
}

// targets returns the client and the endpoints to query. By default these are the endpoints in
// --endpoints. If the "cluster" argument is true, they are the client URLs of all members. The
// member list is fetched with a serializable read, which works without a quorum.
func (v *invocation) targets(ctx context.Context, cluster bool) (*sdk.Client, []string, error) {
	c, err := v.open(ctx)
	if err != nil || !cluster {
		return c, v.g.endpoints, err
	}
	_, resp, err := v.localMembers(ctx)
	if err != nil {
		return nil, nil, wrapFailure(exitError, "failed to fetch endpoints from etcd cluster member list: %s", err)
	}
	var out []string
	for _, m := range resp.GetMembers() {
		out = append(out, m.GetClientURLs()...)
	}
	return c, out, nil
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
		RunE: g.runWithPrinter(healthResult{}, func(ctx context.Context, v *invocation, p Printer, _ []string) error {
			client, endpoints, err := v.targets(ctx, *cluster)
			if err != nil {
				return err
			}
			all := make(healthResult, len(endpoints))
			var wg sync.WaitGroup
			for i, e := range endpoints {
				wg.Go(func() { all[i] = v.health(ctx, client, e) })
			}
			wg.Wait()
			if err := p.Print(all); err != nil {
				return err
			}
			_, simple := p.(*simplePrinter)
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
				if simple {
					fmt.Fprintf(v.err, "%s is unhealthy: failed to commit proposal: %s\n", h.Endpoint, h.Error)
				}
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
		if waits := v.g.startupStatus(ctx, endpoint); waits != "" {
			h.Error, h.advice = startingPrefix+waits, nil
		} else if errors.Is(err, sdk.ErrNoLeader) {
			h.advice = []string{adviceNoLeader}
		} else if errors.Is(err, sdk.ErrUnauthenticated) {
			h.advice = []string{adviceLogin}
		} else if errors.Is(err, sdk.ErrTooManyRequests) {
			h.advice = []string{throttledAdvice(err)}
		} else if strings.Contains(h.Error, "corrupt cluster") {
			h.advice = []string{adviceCorrupt}
		}
		return h
	}
	alarms, err := call(ctx, v, pb.NewMaintenanceClient(conn).Alarm, &pb.AlarmRequest{Action: pb.AlarmRequest_GET})
	switch {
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
		RunE: g.runWithPrinter(statusResult{}, func(ctx context.Context, v *invocation, p Printer, _ []string) error {
			_, endpoints, err := v.targets(ctx, *cluster)
			if err != nil {
				return err
			}
			var all statusResult
			var failures []error
			for _, e := range endpoints {
				_, resp, err := callForDiagnosis(ctx, v, func(ctx context.Context, c *sdk.Client) (*pb.StatusResponse, error) {
					return v.status(ctx, c, e)
				})
				if err != nil {
					reason := message(err)
					if waits := v.g.startupStatus(ctx, e); waits != "" {
						reason = startingPrefix + waits
					}
					fmt.Fprintf(v.err, "Failed to get the status of endpoint %s (%s)\n", e, reason)
					failures = append(failures, err)
					continue
				}
				all = append(all, endpointStatus{e, resp})
			}
			if err := p.Print(all); err != nil {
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
	return call(ctx, v, pb.NewMaintenanceClient(conn).Status, &pb.StatusRequest{})
}
