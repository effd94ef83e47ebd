package demo

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/miekg/dns"

	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/registry"
)

const (
	requestRate    = 40 // per second
	requestTimeout = 2 * time.Second
	// anyAddr stands for all requests, including those for which DNS gave no address.
	anyAddr = ""
)

// A tally counts requests by their result.
type tally struct{ ok, failed int }

func (t tally) total() int { return t.ok + t.failed }

func (t tally) since(earlier tally) tally { return tally{t.ok - earlier.ok, t.failed - earlier.failed} }

// A client sends requests to the service. It asks DNS before each, and neither caches nor retries,
// so it hides no wrong answer. It is safe for concurrent use.
type client struct {
	dnsAddr string
	http    *http.Client

	mu struct {
		sync.Mutex
		answer  []string         // the addresses among which the last finished request chose
		tallies map[string]tally // by address
	}
}

func newClient(dnsAddr string) *client {
	c := &client{
		dnsAddr: dnsAddr,
		http:    &http.Client{Timeout: requestTimeout, Transport: &http.Transport{DisableKeepAlives: true}},
	}
	c.mu.tallies = map[string]tally{}
	return c
}

// run sends requests to the listed addresses in turn until ctx ends.
func (c *client) run(ctx context.Context) {
	turn := 0
	for range retry.Ticks(ctx, time.Second/requestRate) {
		answer := c.lookUp(ctx)
		if len(answer) == 0 {
			c.record(answer, false, anyAddr)
			continue
		}

		turn++
		addr := answer[turn%len(answer)]
		c.record(answer, c.get(ctx, addr), anyAddr, addr)
	}
}

// lookUp returns the service's sorted addresses, or nil if the query fails. The hosts share one IP
// address, so it asks for their ports.
func (c *client) lookUp(ctx context.Context) (addrs []string) {
	query := new(dns.Msg).SetQuestion(dns.Fqdn(serviceName+".svc."+registry.DefaultZone), dns.TypeSRV)
	query.SetEdns0(dns.DefaultMsgSize, false)
	reply, err := dns.ExchangeContext(ctx, query, c.dnsAddr)
	if err != nil {
		return nil
	}

	for _, record := range reply.Answer {
		if srv, ok := record.(*dns.SRV); ok {
			addrs = append(addrs, fmt.Sprint(loopback, ":", srv.Port))
		}
	}
	slices.Sort(addrs)
	return addrs
}

// get sends one request and reports whether it succeeded.
func (c *client) get(ctx context.Context, addr string) bool {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+addr, nil)
	if err != nil {
		return false
	}
	response, err := c.http.Do(request)
	if err != nil {
		return false
	}
	defer response.Body.Close()
	return response.StatusCode == http.StatusOK
}

// record adds a result to the tally of each of addrs.
func (c *client) record(answer []string, ok bool, addrs ...string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.answer = answer
	for _, addr := range addrs {
		t := c.mu.tallies[addr]
		if ok {
			t.ok++
		} else {
			t.failed++
		}
		c.mu.tallies[addr] = t
	}
}

// tally returns the results of the requests to addr so far.
func (c *client) tally(addr string) tally {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.mu.tallies[addr]
}

// uses reports whether DNS currently leads the client to addr.
func (c *client) uses(addr string) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Contains(c.mu.answer, addr)
}
