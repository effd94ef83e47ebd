package etcdproxy

import (
	"cmp"
	"context"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strings"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"
)

// endpointKey is the metadata key in which the JSON gateway passes on the URL that its client has called.
const endpointKey = "muster-endpoint"

// listMembers returns the members. Many clients replace their endpoints with the listed URLs, so
// one that must stay with the proxy gets the proxy's URL for every member.
func (p *Proxy) listMembers(ctx context.Context, c caller, r *pb.MemberListRequest) (*pb.MemberListResponse, error) {
	list := new(pb.MemberListResponse)
	if err := p.invoke(ctx, c, pb.Cluster_MemberList_FullMethodName, r, list); err != nil {
		return nil, err
	}

	own := p.cfg.AdvertiseURL
	if own == "" && p.listsItself(ctx, c, list.Members) {
		own = calledURL(ctx)
	}
	if own != "" {
		for _, m := range list.Members {
			m.ClientURLs = []string{own}
		}
	}
	return list, nil
}

// listsItself reports whether the caller gets the proxy's URL in place of those of the members.
// Muster's own clients keep their endpoints, and use the list to describe and examine the members.
func (p *Proxy) listsItself(ctx context.Context, c caller, members []*pb.Member) bool {
	switch {
	case c.history != "": // only Muster's clients send history IDs
		return false
	case c.local: // local roles exist only at the agent
		return true
	case p.cfg.ListSelf:
		return true
	}

	hasTLS := func(m *pb.Member) bool { return slices.ContainsFunc(m.ClientURLs, isTLSURL) }
	return !isTLSURL(calledURL(ctx)) && slices.ContainsFunc(members, hasTLS)
}

func isTLSURL(u string) bool { return strings.HasPrefix(u, "https:") || strings.HasPrefix(u, "unixs:") }

// firstValue returns the first value of a key in a call's metadata, or "".
func firstValue(ctx context.Context, key string) string {
	return cmp.Or(metadata.ValueFromIncomingContext(ctx, key)...)
}

// calledURL returns the URL that the client of a call has dialed.
func calledURL(ctx context.Context) string {
	if client, ok := peer.FromContext(ctx); ok {
		if from, direct := client.Addr.(clientAddr); direct {
			// Some versions of etcd's client omit the port, whatever it is.
			return from.calledURL(firstValue(ctx, ":authority"), "")
		}
	}
	return firstValue(ctx, endpointKey)
}

// requestedURL returns the URL that the client of an HTTP request has dialed.
func (a clientAddr) requestedURL(q *http.Request) string {
	if a.tls != nil {
		return a.calledURL(q.Host, "443")
	}
	return a.calledURL(q.Host, "80")
}

// calledURL returns the URL that the client has dialed, given the authority of its request. That
// differs from the socket's address behind a published port or a load balancer. The socket supplies
// what the authority and defaultPort do not.
func (a clientAddr) calledURL(authority, defaultPort string) string {
	var secure, serverName string
	if a.tls != nil {
		secure, serverName = "s", a.tls.ConnectionState().ServerName
	}
	if a.called.Network() == "unix" {
		return "unix" + secure + "://" + a.called.String()
	}

	host, port, _ := net.SplitHostPort(a.called.String()) // a TCP address has both
	// The certificate may be valid only for the name that the client has asked for.
	host = cmp.Or(serverName, host)
	if u, err := url.Parse("//" + authority); err == nil && authority != "" && u.Host == authority {
		// A name without a port may be a placeholder, and a client on this host does not need it.
		if dialed := cmp.Or(u.Port(), defaultPort); dialed != "" || !a.local {
			host, port = cmp.Or(u.Hostname(), host), cmp.Or(dialed, port)
		}
	}
	return (&url.URL{Scheme: "http" + secure, Host: net.JoinHostPort(host, port)}).String()
}
