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
		"correct --from, or start the link once with --accept-source to replicate that cluster")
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
	seen := map[string]bool{}
	endpoints = slices.DeleteFunc(endpoints, func(e string) (duplicate bool) {
		duplicate, seen[e] = seen[e], true
		return duplicate
	})
	if len(endpoints) <= 1 {
		return c.dialBound(ctx, endpoints, binding.Origin{})
	}
	known := c.cursor.Source
	answers, survey := c.survey(ctx, endpoints)
	candidates := answers
	if known != (linkstate.Identity{}) && !anySuccessor {
		if candidates, err = c.successors(ctx, endpoints, answers, survey); err != nil {
			return nil, err
		}
	}
	chosen, found := chooseSource(candidates, survey, known)
	if !found {
		return nil, noSourceError(candidates)
	}
	origin := binding.Origin{Identity: reported(chosen)}
	var usable []string
	for i, a := range answers {
		if a.err == nil && marked(a.Identity).Conflicts(marked(chosen)) || a.refused() {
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
	c.conn = conn
	if len(endpoints) > 1 {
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
	if bound := b.Current(); bound.Known() && !bound.Conflicts(reported(cursor.Source)) {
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

// survey identifies the cluster at each endpoint with a quorum read.
func (c *replicator) survey(ctx context.Context, endpoints []string) ([]endpointIdentity, binding.Survey) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	known := c.cursor.Source
	answers := make([]endpointIdentity, len(endpoints))
	probe := func(ctx context.Context, endpoint string) binding.Answer {
		a := &answers[slices.Index(endpoints, endpoint)]
		var src *source
		if src, a.err = c.dial(ctx, []string{endpoint}, nil); a.err != nil {
			return binding.Answer{}
		}
		defer src.close()
		if a.Identity, a.err = src.identify(ctx, known); a.err != nil {
			return binding.Answer{}
		}
		if isNew := known == (linkstate.Identity{}); isNew && a.Name != "" || !isNew && a.Continues(known) {
			time.AfterFunc(surveyGrace, cancel)
		}
		return binding.Answer{Identity: marked(a.Identity), Revision: a.Revision}
	}
	return answers, binding.TakeSurvey(ctx, probe, endpoints, nil)
}

// successors returns a copy of answers, with an error set for each cluster that is not allowed to
// replace the source. A cluster may replace the source if the rules of [binding.Strict] allow it or
// an operator has accepted that cluster.
func (c *replicator) successors(ctx context.Context, endpoints []string, answers []endpointIdentity, s binding.Survey) ([]endpointIdentity, error) {
	known := c.cursor.Source
	bound := marked(known)
	if known.ID == "" {
		bound.Mark = "" // the source may have been given an ID since
	}
	answers = slices.Clone(answers)
	for i, endpoint := range endpoints {
		a := &answers[i]
		// Cursors written by earlier releases list no endpoints. In that case, an unchanged
		// linkstate.IDKey identifies a restore of the source.
		restored := len(c.cursor.Endpoints.Known) == 0 && known.ID != "" && a.ID == known.ID
		a.successor = restored || s.Succeeds(bound, c.cursor.Endpoints, endpoint)
		if a.err != nil || a.successor || !marked(a.Identity).Conflicts(bound) {
			continue
		}
		at, err := c.acceptedAt(ctx, a.Identity)
		if err != nil {
			return nil, err
		}
		if a.successor = at != 0; !a.successor {
			a.err = errNotSuccessor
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

// reported returns the part of id that the source's members report to every client.
func reported(id linkstate.Identity) binding.Identity {
	return binding.Identity{Cluster: id.Cluster, History: id.History}
}

// marked is like reported, but includes the value of linkstate.IDKey. The mark is never unknown,
// because a cluster that lacks the key differs from one that has it.
func marked(id linkstate.Identity) binding.Identity {
	return binding.Identity{Cluster: id.Cluster, History: id.History, Mark: "id " + id.ID}
}

// chooseSource returns the cluster to replicate. In order of preference, it is:
//   - the known source;
//   - a cluster that has the source's name or was restored from its backup;
//   - a permitted successor, or the cluster at a majority of the endpoints.
func chooseSource(answers []endpointIdentity, s binding.Survey, known linkstate.Identity) (chosen linkstate.Identity, found bool) {
	best := 0
	for _, a := range answers {
		id, score := marked(a.Identity), 0
		switch {
		case a.err != nil:
		case known != linkstate.Identity{} && a.Continues(known):
			return a.Identity, true
		case a.Name != "" || sameLineage(a.History, known.History):
			score = len(answers) + s.Count(id)
		case a.successor || s.HasMajority(id):
			score = s.Count(id)
		}
		if score > best {
			best, chosen = score, a.Identity
		}
	}
	return chosen, best > 0
}

func sameLineage(a, b historyid.ID) bool { return a.Known() && a.Lineage == b.Lineage }
