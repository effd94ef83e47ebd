package etcdproxy

import (
	"cmp"
	"context"
	"net"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"
)

// endpointKey is the metadata key in which the JSON gateway passes on the URL that its client has called.
const endpointKey = "muster-endpoint"

// listMembers returns the members. Many clients replace their endpoints with the listed URLs, so one
// that relies on local roles, which exist only at the agent, gets the agent's. Muster's own clients,
// which send history IDs, keep their endpoints and use the list to describe the members.
func (p *Proxy) listMembers(ctx context.Context, c caller, r *pb.MemberListRequest) (*pb.MemberListResponse, error) {
	list := new(pb.MemberListResponse)
	err := p.invoke(ctx, c, pb.Cluster_MemberList_FullMethodName, r, list)

	url := p.cfg.AdvertiseURL
	if url == "" && c.local && c.history == "" {
		url = calledURL(ctx)
	}
	if url != "" {
		for _, m := range list.Members {
			m.ClientURLs = []string{url}
		}
	}
	return list, err
}

// calledURL returns the URL at which a call has reached the proxy.
func calledURL(ctx context.Context) string {
	if client, ok := peer.FromContext(ctx); ok {
		if from, direct := client.Addr.(clientAddr); direct {
			return from.calledURL()
		}
	}
	return cmp.Or(metadata.ValueFromIncomingContext(ctx, endpointKey)...)
}

func (a clientAddr) calledURL() string {
	scheme, address := "http", a.called.String()
	if a.called.Network() == "unix" {
		scheme = "unix"
	}
	if a.tls == nil {
		return scheme + "://" + address
	}

	// The certificate may be valid only for the name that the client has asked for.
	if host, port, err := net.SplitHostPort(address); err == nil {
		address = net.JoinHostPort(cmp.Or(a.tls.ConnectionState().ServerName, host), port)
	}
	return scheme + "s://" + address
}
