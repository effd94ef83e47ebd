package inspectproxy

import (
	"context"
	"crypto/tls"
	"errors"
	"iter"
	"net/http"
	"slices"
	"sync/atomic"
	"time"

	"github.com/musterhq/muster/cmd/internal/support/connect"
	"github.com/musterhq/muster/internal/identity/binding"
)

var errNoResponse = errors.New("it does not respond")

// A candidate is the result of probing one endpoint.
type candidate struct {
	endpoint  string
	hasLeader bool
	err       error // set if the endpoint must not be used
}

// members yields each endpoint once, with an error if the endpoint must not be used. Members that
// have a leader come first, because the others may be cut off and have old data.
func (p *Proxy) members(ctx context.Context, security *tls.Config) iter.Seq2[string, error] {
	return func(yield func(string, error) bool) {
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		// Try the endpoint that answered last on its own, so that most requests need one probe.
		endpoints := slices.Clone(p.cfg.Cluster.Endpoints())
		rounds := [][]string{endpoints}
		if last := p.last.Load(); last != nil && slices.Contains(endpoints, *last) {
			rounds = [][]string{{*last}, slices.DeleteFunc(endpoints, func(e string) bool { return e == *last })}
		}
		var leaderless, unusable []candidate
		for _, round := range rounds {
			probed := make(chan candidate, len(round))
			for _, endpoint := range round {
				go func() { probed <- p.probe(ctx, endpoint, security) }()
			}
			for range round {
				switch c := <-probed; {
				case c.err != nil:
					unusable = append(unusable, c)
				case !c.hasLeader:
					leaderless = append(leaderless, c)
				case !yield(c.endpoint, nil):
					return
				}
			}
		}
		for _, c := range slices.Concat(leaderless, unusable) {
			if !yield(c.endpoint, c.err) {
				return
			}
		}
	}
}

// probe checks that an endpoint responds and belongs to the agent's cluster.
func (p *Proxy) probe(ctx context.Context, endpoint string, security *tls.Config) candidate {
	probing, cancel := context.WithTimeout(ctx, connectTimeout)
	defer cancel()
	// A probe that times out returns the identity that the member last reported. The member may be
	// waiting for a quorum, or it may hang. Only in the first case does it answer over HTTP.
	var alive atomic.Bool
	defer time.AfterFunc(connectTimeout/2, func() { alive.Store(answersHTTP(probing, endpoint, security)) }).Stop()
	cluster := p.cfg.Cluster
	answer := cluster.Probe(probing, endpoint)
	c := candidate{endpoint: endpoint, hasLeader: answer.HasLeader, err: errNoResponse}
	deadline, _ := probing.Deadline()
	if timedOut := time.Until(deadline) < connectTimeout/10; answer != (binding.Answer{}) && (!timedOut || alive.Load()) {
		_, c.err = cluster.Binding().Check(ctx, cluster, endpoint, answer.Identity)
	}
	return c
}

func answersHTTP(ctx context.Context, endpoint string, security *tls.Config) bool {
	base, transport := connect.HTTP(endpoint, security, connectTimeout)
	q, err := http.NewRequestWithContext(ctx, http.MethodGet, base+"/version", http.NoBody)
	if err != nil {
		return false
	}
	r, err := transport.RoundTrip(q)
	if err != nil {
		return false
	}
	r.Body.Close()
	return true
}
