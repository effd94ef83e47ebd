package consul

import (
	"context"
	"errors"
	"net/url"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/sdk"
)

func peerAddress(m sdk.Member) string {
	for _, text := range m.PeerURLs {
		if u, err := url.Parse(text); err == nil {
			return u.Host
		}
	}
	return ""
}

func (a *API) peers(r *request) error {
	if err := a.requireLocal(r, "members"); err != nil {
		return err
	}
	members, err := a.cfg.Client.MemberList(r.Context())
	if err != nil {
		return err
	}
	return r.reply(voterAddresses(members))
}

func voterAddresses(members []sdk.Member) []string {
	addresses := []string{}
	for _, m := range members {
		if !m.Learner {
			addresses = append(addresses, peerAddress(m))
		}
	}
	return addresses
}

// leader serves /v1/status/leader. Clients use it as a ping, often without a token, because Consul
// requires none. If the caller may not query the cluster but the cluster has a leader, the response
// is the agent's own address.
func (a *API) leader(r *request) error {
	if err := a.requireLocal(r, "members"); err != nil {
		return err
	}
	address, err := a.leaderAddress(r.Context())
	if (errors.Is(err, sdk.ErrUnauthenticated) || errors.Is(err, sdk.ErrPermissionDenied) || errors.Is(err, sdk.ErrTooManyRequests)) && a.cfg.Catalog.Staleness() == 0 {
		return r.reply(r.Host)
	}
	if err != nil {
		return noLeader(err.Error())
	}
	return r.reply(address)
}

func (a *API) leaderAddress(ctx context.Context) (string, error) {
	members, err := a.cfg.Client.MemberList(ctx)
	if err != nil {
		return "", err
	}
	status, err := pb.NewMaintenanceClient(a.cfg.Client.Conn()).Status(ctx, &pb.StatusRequest{})
	for _, m := range members {
		if m.ID == status.GetLeader() {
			return peerAddress(m), nil
		}
	}
	return "", err
}
