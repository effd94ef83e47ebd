package ctl

import (
	"context"
	"fmt"
	"net/http"
	"os"
	"slices"
	"strings"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/musterhq/muster/core/server"
	"github.com/musterhq/muster/internal/base/termescape"
)

// checkQuorumWithout returns an error if the running voters would be too few for a quorum once the
// voter name is added. Writes would then stop until it has started, and nothing could remove it. The
// API allows that for a cluster of one, and under --strict-reconfig-check=false.
func (v *invocation) checkQuorumWithout(ctx context.Context, name, peerURLs string, enrolled bool) error {
	request := &pb.MemberListRequest{Linearizable: true}
	list, err := invoke(ctx, v, pb.NewClusterClient, pb.ClusterClient.MemberList, request)
	if err != nil {
		return err
	}
	voters := slices.DeleteFunc(list.GetMembers(), (*pb.Member).GetIsLearner)
	running := v.runningMembers(ctx, voters)
	if len(running) > (len(voters)+1)/2 {
		return nil
	}

	for u := range strings.SplitSeq(peerURLs, ",") {
		if server.CheckPeerURL(strings.TrimSpace(u)) != nil {
			return addPeerURLHint(rpctypes.ErrGRPCMemberBadURLs, peerURLs)
		}
	}
	hint := stepsWithoutVote(name, peerURLs, running, enrolled)
	if len(running) < len(voters) {
		hint = "first start or remove the members that 'muster ctl doctor' reports as down; " +
			"then repeat this, or " + hint
	}
	return &failure{
		code: exitError, hint: hint,
		text: fmt.Sprintf("%s was not added, because the cluster would need its vote for a quorum, "+
			"so writes would stop until it has started", name),
	}
}

// runningMembers returns those of members that have started, are not frozen, and are connected to one
// of the endpoints. If no endpoint shows its metrics, connections are not considered.
func (v *invocation) runningMembers(ctx context.Context, members []*pb.Member) []*pb.Member {
	started := slices.DeleteFunc(slices.Clone(members), func(m *pb.Member) bool { return m.GetName() == "" })
	security, err := v.g.tlsConfig()
	if err != nil || len(started) < 2 {
		return started
	}

	web := &http.Client{Timeout: v.g.commandTimeout / 4, Transport: &http.Transport{TLSClientConfig: security}}
	defer web.CloseIdleConnections()
	started = withoutFrozen(ctx, web, started)
	scrapes := make([]metrics, len(v.g.endpoints))
	inParallel(v.g.endpoints, func(i int, endpoint string) {
		scrapes[i], _, _ = v.scrapeMetrics(ctx, web, withScheme(endpoint, security != nil))
	})
	var seen []uint64
	for _, m := range scrapes {
		seen = slices.Concat(seen, m.memberIDs("etcd_server_id", "server_id"),
			m.memberIDs("etcd_network_active_peers", "Remote"))
	}
	if len(seen) == 0 {
		return started
	}
	return slices.DeleteFunc(started, func(m *pb.Member) bool { return !slices.Contains(seen, m.GetID()) })
}

// withoutFrozen removes the members at whose client URL a request times out, because a frozen member
// keeps its connections to its peers. A majority has just answered a read, so if half of the members
// time out, this machine merely cannot reach them, and none is removed.
func withoutFrozen(ctx context.Context, web *http.Client, members []*pb.Member) []*pb.Member {
	timedOut := make([]bool, len(members))
	inParallel(members, func(i int, m *pb.Member) {
		timedOut[i] = len(m.GetClientURLs()) > 0 && timesOut(ctx, web, m.GetClientURLs()[0]+"/version")
	})
	var others []*pb.Member
	for i, m := range members {
		if !timedOut[i] {
			others = append(others, m)
		}
	}
	if len(others) <= len(members)/2 {
		return members
	}
	return others
}

// timesOut reports whether a GET of url gets neither a response nor an error in time.
func timesOut(ctx context.Context, web *http.Client, url string) bool {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url, http.NoBody)
	if err != nil {
		return false
	}
	resp, err := web.Do(req)
	if err == nil {
		_ = resp.Body.Close() // nothing is read
	}
	return os.IsTimeout(err)
}

// stepsWithoutVote says how to add a member so that it votes only once it has caught up.
func stepsWithoutVote(name, peerURLs string, running []*pb.Member, enrolled bool) string {
	word := termescape.ShellWord
	start := fmt.Sprintf("muster server --name %s --data-dir DIR --initial-advertise-peer-urls %s",
		word(name), word(peerURLs))
	args := termescape.WithFlags(termescape.ShellArgs(name), "--peer-urls="+word(peerURLs), "--learner")
	learner := "or run " + termescape.Command("muster ctl member add %s", args) +
		", start the member as that says, and run 'muster ctl member promote ID'"
	if enrolled {
		return fmt.Sprintf("let the member add itself: save the output of %s as FILE on its machine, and run %s; %s",
			termescape.Command("muster ctl token create --for member --name %s", word(name)),
			termescape.Command("%s --enroll-file FILE", start), learner)
	}

	var peers []string
	for _, m := range running {
		peers = append(peers, m.GetPeerURLs()...)
	}
	return fmt.Sprintf("let the member add itself: run %s with its listen flags and any --join-token-file; %s",
		termescape.Command("%s --join %s", start, word(strings.Join(peers, ","))), learner)
}
