package link

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"

	"github.com/musterhq/muster/internal/far"
	"github.com/musterhq/muster/internal/historyid"
)

// connect connects to the source. If the member that answers is not of the cluster copied so far,
// it leaves out the endpoints that lead to other clusters, so that one wrong endpoint neither stops
// the copy nor replaces its contents.
func (c *copier) connect(ctx context.Context) (*source, error) {
	endpoints := c.cfg.Source.Endpoints
	c.strangers = ""
	src, err := c.dial(ctx, endpoints)
	if err != nil || len(endpoints) == 1 {
		return src, err
	}
	known := c.cursor.Source
	id, err := src.identify(ctx, known)
	if err == nil && (known == far.Identity{} || id.Continues(known)) {
		return src, nil
	}
	src.close()
	if err != nil && !denied(err) && !errors.As(err, new(refusal)) {
		return nil, err
	}
	answers := c.survey(ctx, endpoints)
	chosen, found := chooseSource(answers, known)
	if !found && err == nil {
		err = errors.New("only an unnamed cluster answers, at a minority of the endpoints: correct --from, or run 'muster ctl dc name' there")
	}
	if !found {
		return nil, err
	}
	var usable, strangers []string
	for i, a := range answers {
		if a.err == nil && !sameCluster(a.Identity, chosen) || denied(a.err) || errors.As(a.err, new(refusal)) {
			strangers = append(strangers, endpoints[i])
		} else {
			usable = append(usable, endpoints[i])
		}
	}
	if len(strangers) > 0 {
		c.strangers = fmt.Sprintf("another cluster answers at %s and is ignored: correct --from", strings.Join(strangers, ", "))
		c.log.Warn(c.strangers)
	}
	return c.dial(ctx, usable)
}

// endpointIdentity is the identity of the cluster at one endpoint.
type endpointIdentity struct {
	far.Identity
	err error
}

func (c *copier) survey(ctx context.Context, endpoints []string) []endpointIdentity {
	answers := make([]endpointIdentity, len(endpoints))
	var wg sync.WaitGroup
	for i := range endpoints {
		wg.Go(func() {
			src, err := c.dial(ctx, endpoints[i:i+1])
			if err == nil {
				defer src.close()
				answers[i].Identity, err = src.identify(ctx, c.cursor.Source)
			}
			answers[i].err = err
		})
	}
	wg.Wait()
	return answers
}

func sameCluster(a, b far.Identity) bool {
	return a.Cluster == b.Cluster && a.ID == b.ID && !a.History.Conflicts(b.History)
}

// chooseSource returns the cluster to copy: the known one if it answers, otherwise one that has its
// name or was restored from its backup, otherwise one that a majority of the endpoints leads to.
func chooseSource(answers []endpointIdentity, known far.Identity) (chosen far.Identity, found bool) {
	best := 0
	for _, a := range answers {
		votes := 0
		for _, other := range answers {
			if other.err == nil && sameCluster(a.Identity, other.Identity) {
				votes++
			}
		}
		score := 0
		switch {
		case a.err != nil:
		case a.Continues(known):
			return a.Identity, true
		case a.Name != "" || sameLineage(a.History, known.History):
			score = len(answers) + votes
		case 2*votes > len(answers):
			score = votes
		}
		if score > best {
			best, chosen = score, a.Identity
		}
	}
	return chosen, best > 0
}

func sameLineage(a, b historyid.ID) bool { return a.Known() && a.Lineage == b.Lineage }
