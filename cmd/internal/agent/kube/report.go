package kube

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/musterhq/muster/discovery/probe"
	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/registrar"
	"github.com/musterhq/muster/sdk"
)

const (
	reportEvery = 500 * time.Millisecond
	// reportDelay is how long an obstacle must last to be reported, and the backoff after a failure.
	reportDelay = 2 * time.Second
	// repeatAfter is shorter than the hour for which Kubernetes keeps events.
	repeatAfter    = 30 * time.Minute
	clusterTimeout = 3 * time.Second
	maxMessage     = 900 // in bytes

	notRegistered     = "NotRegistered"
	containersUnready = "the pod's containers are not ready"
	unconfirmed       = "Muster's cluster has not confirmed the registration: " +
		"see 'muster agent status' in the agent's pod"
)

// A report is the state of the writes to one pod.
type report struct {
	obstacle string    // why the pod is not registered, or ""
	due      time.Time // of the next write
	err      error     // of the last write
}

// A survey finds the pods' obstacles during one round. Its functions remember their results.
type survey struct {
	*Source
	status       registrar.Status
	checks       func() map[probe.Key]probe.State
	nodeObstacle func() string
}

// reportPods writes gates and events until ctx is done.
func (s *Source) reportPods(ctx context.Context) {
	reports := map[string]report{}
	for range retry.Ticks(ctx, reportEvery) {
		if !s.listed.Load() {
			continue
		}
		round := survey{Source: s, status: s.cfg.Registrar.Status(), checks: sync.OnceValue(s.cfg.Registrar.Checks)}
		round.nodeObstacle = sync.OnceValue(func() string { return s.readNodeObstacle(ctx) })
		entries := *s.entries.Load()
		maps.DeleteFunc(reports, func(uid string, _ report) bool { return entries[uid].Pod == nil })

		var failure *error
		var wait time.Duration
		for uid, e := range entries {
			if !e.Pod.isActive() || e.Pod.isTerminating() {
				continue
			}
			reports[uid] = s.reportPod(ctx, e.Pod, round.findObstacle(ctx, e), reports[uid])
			if err := reports[uid].err; err != nil {
				failure, wait = new(err), retryAfter(err)
			}
			if wait > 0 {
				break // the other pods' writes would only add to the server's load
			}
		}
		if s.reportErr.Swap(failure) == nil && failure != nil && ctx.Err() == nil {
			s.cfg.Logger.Warn("cannot write a pod's readiness gate or event; retrying", "error", *failure)
		}
		if wait > 0 {
			retry.Sleep(ctx, max(wait, reportDelay)) // the refused write is then due again
		}
	}
}

// reportPod makes the writes that are due for p, and returns their new state.
func (s *Source) reportPod(ctx context.Context, p *pod, obstacle string, r report) report {
	switch {
	case obstacle == r.obstacle:
	case obstacle == "":
		r = report{}
	default:
		r = report{obstacle: obstacle, due: time.Now().Add(reportDelay)}
	}
	if time.Now().Before(r.due) {
		return r
	}

	var err error
	if p.awaitsGate() && obstacle == "" {
		err = s.api.setGate(ctx, p, conditionTrue, "Registered", "")
	} else if p.awaitsGate() {
		err = s.api.setGate(ctx, p, "False", notRegistered, obstacle)
	}
	if err == nil && obstacle != "" && obstacle != p.whyUnready() { // Kubernetes shows that itself
		err = s.api.warn(ctx, p, s.cfg.Node, obstacle)
	}

	r.due, r.err = time.Now().Add(reportDelay), err
	if err == nil && obstacle != "" {
		r.due = time.Now().Add(repeatAfter)
	}
	if hasStatus(err, http.StatusNotFound, http.StatusConflict, http.StatusUnprocessableEntity) {
		r.err = nil // the pod was deleted, changed or replaced, as the watch is about to show
	}
	return r
}

// findObstacle returns why a pod is not registered, or "".
func (s *survey) findObstacle(ctx context.Context, e entry) string {
	if e.problem != "" {
		return e.problem
	}
	registered := true
	for _, ref := range e.Refs {
		name := ref.String()
		if i := slices.IndexFunc(s.status.Problems, func(p string) bool { return strings.Contains(p, name) }); i >= 0 {
			return probe.Clip(s.status.Problems[i], maxMessage)
		}
		registered = registered && slices.Contains(s.status.Registered, name)
	}

	switch {
	case e.Pod.hasCondition(gateCondition), registered && !e.Pod.awaitsGate():
		return ""
	case len(e.Refs) == 0:
		return "the annotations disable all of the pod's services"
	case e.Pod.whyUnready() != "":
		return e.Pod.whyUnready()
	}
	if failing := s.findFailingCheck(e); failing != "" || !registered {
		return cmp.Or(failing, unconfirmed)
	}
	if obstacle := s.nodeObstacle(); obstacle != "" || s.isServing(ctx, e) {
		return obstacle
	}
	return unconfirmed
}

func (s *survey) findFailingCheck(e entry) (obstacle string) {
	for key, state := range s.checks() {
		if !state.Status.Serving() && slices.Contains(e.Refs, key.Instance) {
			const format = "the check %s of the service %s fails: see 'muster ctl service show %[2]s.%s'"
			obstacle = max(obstacle, fmt.Sprintf(format, key.Check, key.Instance.Svc, key.Instance.NS))
		}
	}
	return obstacle
}

// isServing asks a quorum whether all of a pod's instances are healthy. The registrar's status
// does not suffice: it also lists failing instances, and outlasts the lease during a partition.
func (s *survey) isServing(ctx context.Context, e entry) bool {
	ctx, cancel := context.WithTimeout(ctx, clusterTimeout)
	defer cancel()
	records, err := s.fetch(ctx, e.Refs)
	elsewhere := func(at registry.Endpoint) bool { return at.Addr != e.services[0].Addr }
	return err == nil && !slices.ContainsFunc(e.Refs, func(ref registry.Ref) bool {
		r := records[ref]
		return r.Health == nil || r.Lease != s.status.Lease || slices.ContainsFunc(r.Instance.Endpoints, elsewhere) ||
			!registry.Effective(&r.Instance, r.Health, nil, false).Serving()
	})
}

// readNodeObstacle returns why none of the node's pods can be confirmed to receive traffic, or "".
func (s *Source) readNodeObstacle(ctx context.Context) string {
	ctx, cancel := context.WithTimeout(ctx, clusterTimeout)
	defer cancel()
	node := s.cfg.Registrar.Config().Node.Name
	r, err := s.cfg.Client.Get(ctx, registry.NodeOverrideKey(node))
	switch {
	case errors.Is(err, sdk.ErrPermissionDenied), err == nil && len(r.KVs) == 0:
		return ""
	case err != nil:
		return unconfirmed
	}

	o, _ := registry.DecodeOverride(registry.Ref{ID: node}, r.KVs[0].Value) // on error, o stops traffic
	if o.Admin == "" {
		return ""
	}
	if o.IsAgentDrain() {
		return "the node's agent is draining: run 'muster agent drain --cancel' in its pod"
	}
	return fmt.Sprintf("the node is out of traffic in Muster: run 'muster ctl node resume %s'", node)
}
