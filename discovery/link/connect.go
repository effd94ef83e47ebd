package link

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/musterhq/muster/internal/identity/binding"
	"github.com/musterhq/muster/internal/identity/historyid"
	"github.com/musterhq/muster/internal/registry/linkstate"
	"github.com/musterhq/muster/sdk"
)

// surveyGrace is how long survey waits for the remaining endpoints once the source has responded.
const surveyGrace = time.Second

var (
	errUnnamed      = errors.New("cannot identify the source: the cluster that responds has no name and is not at a majority of the endpoints; correct --from, or run 'muster ctl dc name' on the source")
	errNotSuccessor = errors.New("the source does not respond, and the cluster that responds instead has not taken over the source's endpoints: " +
		"correct --from, or run 'muster link --accept-source' once to replicate that cluster")
)

// connect connects to the source. It ignores endpoints that lead to other clusters, so that one
// wrong endpoint neither stops replication nor replaces the replica's contents. If the argument
// anySuccessor is true and the known source does not respond, another cluster may take its place.
// That cluster is chosen as for a new link.
func (c *replicator) connect(ctx context.Context, anySuccessor bool) (*source, error) {
	c.foreign, c.conn = nil, nil
	endpoints, err := sdk.ParseEndpoints(c.cfg.Source.Endpoints...)
	if err != nil {
		return nil, err
	}
	if len(endpoints) <= 1 {
		return c.dialBound(ctx, endpoints, binding.Origin{})
	}
	known := c.cursor.Source
	answers := c.survey(ctx, endpoints)
	candidates := answers
	if known != (linkstate.Identity{}) && !anySuccessor {
		if candidates, err = c.successors(ctx, endpoints, answers); err != nil {
			return nil, err
		}
	}
	chosen, found := chooseSource(candidates, known)
	if !found {
		return nil, noSourceError(candidates)
	}
	origin := binding.Origin{Identity: bindingIdentity(chosen)}
	var usable []string
	for i, a := range answers {
		if a.err == nil && !sameCluster(a.Identity, chosen) || a.refused() {
			c.foreign = append(c.foreign, endpoints[i])
			continue
		}
		usable = append(usable, endpoints[i])
		if a.err == nil || chosen.Continues(known) && slices.Contains(c.cursor.Endpoints.Known, endpoints[i]) {
			origin.Endpoints.Known = append(origin.Endpoints.Known, endpoints[i])
		}
	}
	origin.Endpoints.Configured = slices.Sorted(slices.Values(usable))
	if len(c.foreign) > 0 {
		c.log.Warn(c.foreignWarning())
	}
	return c.dialBound(ctx, usable, origin)
}

// dialBound connects with a binding, which ties the client to one cluster and records the endpoints
// at which that cluster responds.
func (c *replicator) dialBound(ctx context.Context, endpoints []string, origin binding.Origin) (*source, error) {
	b := binding.New(binding.Config{Policy: binding.Strict, Origin: func() binding.Origin { return origin }})
	src, err := c.dial(ctx, endpoints, b)
	if err != nil {
		return nil, err
	}
	conn := src.client.Conn().(binding.Conn)
	if c.conn = conn; len(endpoints) > 1 {
		ctx, cancel := context.WithCancel(ctx)
		var monitor sync.WaitGroup
		monitor.Go(func() { conn.Binding().Monitor(ctx, conn) })
		src.stopMonitor = func() { cancel(); monitor.Wait() }
	}
	return src, nil
}

// recordEndpoints stores in the cursor the endpoints at which the source responds.
func (c *replicator) recordEndpoints(cursor *linkstate.Cursor) {
	if c.conn == nil {
		return
	}
	b := c.conn.Binding()
	if bound := b.Current(); bound.Known() && !bound.Conflicts(bindingIdentity(cursor.Source)) {
		cursor.Endpoints = b.Endpoints()
		cursor.Endpoints.Configured = slices.Sorted(slices.Values(slices.Concat(c.conn.Endpoints(), c.foreign)))
	}
}

// foreignWarning names the endpoints that lead to other clusters, or returns "" if there are none.
func (c *replicator) foreignWarning() string {
	foreign := slices.Clone(c.foreign)
	if c.conn != nil {
		foreign = slices.AppendSeq(foreign, maps.Keys(c.conn.Binding().Status(c.conn).Strangers))
	}
	if len(foreign) == 0 {
		return ""
	}
	slices.Sort(foreign)
	return fmt.Sprintf("another cluster answers at %s and is ignored: correct --from", strings.Join(foreign, ", "))
}

// endpointIdentity is the identity of the cluster at one endpoint.
type endpointIdentity struct {
	linkstate.Identity
	err error
	// successor is set if the cluster may replace the source.
	successor bool
}

// refused reports whether the cluster answered, but cannot be the source.
func (a endpointIdentity) refused() bool {
	return isDenied(a.err) || errors.As(a.err, new(permanentError))
}

func (c *replicator) survey(ctx context.Context, endpoints []string) []endpointIdentity {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	known := c.cursor.Source
	answers := make([]endpointIdentity, len(endpoints))
	var wg sync.WaitGroup
	for i := range endpoints {
		wg.Go(func() {
			a := &answers[i]
			src, err := c.dial(ctx, endpoints[i:i+1], nil)
			if err == nil {
				defer src.close()
				a.Identity, err = src.identify(ctx, known)
			}
			isSource := a.Continues(known)
			if known == (linkstate.Identity{}) {
				isSource = a.Name != ""
			}
			if a.err = err; err == nil && isSource {
				time.AfterFunc(surveyGrace, cancel)
			}
		})
	}
	wg.Wait()
	return answers
}

// successors returns a copy of answers, with an error set for each cluster that is not allowed to
// replace the source. A cluster may replace the source if the rules of [binding.Strict] allow it or
// an operator has accepted that cluster.
func (c *replicator) successors(ctx context.Context, endpoints []string, answers []endpointIdentity) ([]endpointIdentity, error) {
	known := c.cursor.Source
	bound := bindingIdentity(known)
	ids := map[string]binding.Answer{}
	for i, a := range answers {
		var id binding.Identity
		if a.err == nil {
			id = bindingIdentity(a.Identity)
			if known.ID != "" && a.ID != known.ID && !id.Conflicts(bound) {
				// The responding cluster differs from the known source only in the value stored at
				// linkstate.IDKey. Package binding does not compare that value. Alter the cluster
				// ID, so that the package still sees a different cluster.
				id.Cluster = ^id.Cluster
			}
		}
		if known.ID != "" && a.ID == known.ID && id.History.Known() && bound.History.Known() {
			// A cluster that was restored from an earlier release's backup keeps the value of
			// linkstate.IDKey, but not the lineage part of its history ID. That value matches here,
			// so assume that the lineage is unchanged.
			id.History.Lineage = bound.History.Lineage
		}
		ids[endpoints[i]] = binding.Answer{Identity: id, Revision: a.Revision}
	}
	answers = slices.Clone(answers)
	for i, endpoint := range endpoints {
		// Cursors written by earlier releases list no endpoints. In that case, an unchanged
		// linkstate.IDKey identifies a restore of the source.
		restored := len(c.cursor.Endpoints.Known) == 0 && known.ID != "" && answers[i].ID == known.ID
		answers[i].successor = restored || binding.Succeeds(bound, c.cursor.Endpoints, ids, endpoint)
		if answers[i].successor || !ids[endpoint].Conflicts(bound) {
			continue
		}
		accepted, err := c.accepted(ctx, answers[i].Identity)
		if err != nil {
			return nil, err
		}
		if answers[i].successor = accepted; !accepted {
			answers[i].err = errNotSuccessor
		}
	}
	return answers, nil
}

// noSourceError returns the most useful error of a survey that found no source.
func noSourceError(answers []endpointIdentity) error {
	err := answers[0].err
	for _, a := range answers {
		switch {
		case a.err == nil:
			return errUnnamed
		case a.refused(), errors.Is(a.err, errNotSuccessor):
			err = a.err
		}
	}
	return err
}

func bindingIdentity(id linkstate.Identity) binding.Identity {
	return binding.Identity{Cluster: id.Cluster, History: id.History}
}

func sameCluster(a, b linkstate.Identity) bool {
	return a.Cluster == b.Cluster && a.ID == b.ID && !a.History.Conflicts(b.History)
}

// chooseSource returns the cluster to replicate. In order of preference, it is:
//   - the known source;
//   - a cluster that has the source's name or was restored from its backup;
//   - a permitted successor, or the cluster at a majority of the endpoints.
func chooseSource(answers []endpointIdentity, known linkstate.Identity) (chosen linkstate.Identity, found bool) {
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
		case known != linkstate.Identity{} && a.Continues(known):
			return a.Identity, true
		case a.Name != "" || sameLineage(a.History, known.History):
			score = len(answers) + votes
		case a.successor || 2*votes > len(answers):
			score = votes
		}
		if score > best {
			best, chosen = score, a.Identity
		}
	}
	return chosen, best > 0
}

func sameLineage(a, b historyid.ID) bool { return a.Known() && a.Lineage == b.Lineage }
