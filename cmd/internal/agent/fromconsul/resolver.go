package fromconsul

import (
	"context"
	"fmt"
	"net"
	"strings"

	"github.com/miekg/dns"
)

// A resolver asks one DNS server over TCP, because Consul returns only three records over UDP.
type resolver struct {
	system, address string
	conn            *dns.Conn
}

func (r *resolver) close() {
	if r.conn != nil {
		r.conn.Close()
		r.conn = nil
	}
}

func (r *resolver) exchange(ctx context.Context, name string, qtype uint16) (reply *dns.Msg, err error) {
	client := dns.Client{Net: "tcp", Timeout: requestTimeout}
	// A server closes a connection after some time or number of queries.
	for range 2 {
		if r.conn == nil {
			if r.conn, err = client.DialContext(ctx, r.address); err != nil {
				break
			}
		}
		reply, _, err = client.ExchangeWithConnContext(ctx, new(dns.Msg).SetQuestion(name, qtype), r.conn)
		if err == nil {
			return reply, nil
		}
		r.close()
	}
	return nil, fmt.Errorf("%s's DNS does not answer at %s: %w", r.system, r.address, err)
}

// lookUp returns where a name leads its clients, in order. A missing name is the same as an empty answer.
// It ignores a CNAME, which is chosen at random; the SRV records show all hosts.
func (r *resolver) lookUp(ctx context.Context, name string, qtype uint16) ([]string, error) {
	reply, err := r.exchange(ctx, name, qtype)
	if err != nil {
		return nil, err
	}
	if reply.Rcode != dns.RcodeSuccess && reply.Rcode != dns.RcodeNameError && len(reply.Answer) == 0 {
		return []string{dns.RcodeToString[reply.Rcode] + " from " + r.system}, nil
	}

	var results []string
	for _, rr := range reply.Answer {
		if srv, ok := rr.(*dns.SRV); ok {
			results = append(results, net.JoinHostPort(hostOf(srv.Target, reply.Extra), fmt.Sprint(srv.Port)))
		} else if rr.Header().Rrtype == qtype && strings.EqualFold(rr.Header().Name, name) {
			results = append(results, dns.Field(rr, 1))
		}
	}
	return distinct(results), nil
}

// hostOf replaces a name that either system has made up for an instance with the address that was registered.
func hostOf(target string, extra []dns.RR) string {
	madeUp := strings.Contains(target, ".node.") || strings.Contains(target, ".addr.") ||
		strings.Contains(target, ".svc.")
	for _, rr := range extra {
		if h := rr.Header(); madeUp && h.Rrtype != dns.TypeTXT && strings.EqualFold(h.Name, target) {
			return strings.ToLower(dns.Field(rr, 1))
		}
	}
	return strings.ToLower(target)
}
