package inspectproxy

import (
	"context"
	"errors"
	"iter"
	"slices"

	"github.com/musterhq/muster/internal/binding"
)

var errNoResponse = errors.New("it does not respond")

// A candidate is the result of probing one endpoint.
type candidate struct {
	endpoint  string
	hasLeader bool
	slow      bool  // the member is connected, but the probe timed out
	err       error // set if the endpoint must not be used
}

// members yields each endpoint once, with an error if the endpoint must not be used. Members that
// have a leader come first, because the others may be cut off and have old data.
func (p *Proxy) members(ctx context.Context) iter.Seq2[string, error] {
	return func(yield func(string, error) bool) {
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		// Try the endpoint that answered last on its own, so that most requests need one probe.
		endpoints := slices.Clone(p.cfg.Cluster.Endpoints())
		rounds := [][]string{endpoints}
		if last := p.last.Load(); last != nil && slices.Contains(endpoints, *last) {
			rounds = [][]string{{*last}, slices.DeleteFunc(endpoints, func(e string) bool { return e == *last })}
		}
		var leaderless, rest []candidate
		for _, round := range rounds {
			probed := make(chan candidate, len(round))
			for _, endpoint := range round {
				go func() { probed <- p.probe(ctx, endpoint) }()
			}
			for range round {
				switch c := <-probed; {
				case c.err != nil || c.slow:
					rest = append(rest, c)
				case !c.hasLeader:
					leaderless = append(leaderless, c)
				case !yield(c.endpoint, nil):
					return
				}
			}
		}
		for _, c := range slices.Concat(leaderless, rest) {
			if !yield(c.endpoint, c.err) {
				return
			}
		}
	}
}

// probe checks that an endpoint responds and belongs to the agent's cluster.
func (p *Proxy) probe(ctx context.Context, endpoint string) candidate {
	probing, cancel := context.WithTimeout(ctx, connectTimeout)
	defer cancel()
	cluster := p.cfg.Cluster
	answer := cluster.Probe(probing, endpoint)
	c := candidate{endpoint: endpoint, hasLeader: answer.HasLeader, slow: probing.Err() != nil, err: errNoResponse}
	if answer != (binding.Answer{}) {
		_, c.err = cluster.Binding().Check(ctx, cluster, endpoint, answer.Identity)
	}
	return c
}
