package inspect

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/musterhq/muster/cmd/internal/inspect/explain"
	"github.com/musterhq/muster/core/history"
	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/diagnosis/problem"
	"github.com/musterhq/muster/internal/keyspace"
)

const (
	incidentInterval = 5 * time.Second
	// calmSurveyLife is how long a survey serves for incidents while this member notices no change in
	// the cluster. Each survey costs a handshake with every peer.
	calmSurveyLife = time.Minute
	// startTime is how long a starting member lets the others start too.
	startTime = 30 * time.Second
)

// recordIncidents applies the rules for problems until ctx ends, and records their results.
func (a *API) recordIncidents(ctx context.Context) {
	starting, cancel := context.WithTimeout(ctx, startTime)
	defer cancel()
	_ = a.node.WaitReady(starting) // a lasting lack of a quorum is an incident

	var s *survey
	var signs string
	var expired time.Time
	for retry.Sleep(ctx, incidentInterval) {
		now := a.signsOfTrouble()
		if s == nil || now != signs || s.isOutdated(a.node.Overload().Overloaded) {
			s, signs = a.takeSurvey(ctx), now
		}
		if ctx.Err() != nil {
			return
		}

		v := a.node.View()
		state, _ := a.problemState(currentReader(v, v.PermitReads(""), true), s)
		r := newReview(state, explain.MemberName(v.Members, a.node.ID()), !a.lacksQuorum(s) && state.Registry != nil)
		a.member.History.Add(a.incidents.update(r, time.Now().UTC())...)
		a.member.History.Add(a.incidents.correctOwnView(s.replies, r.member)...)
		if time.Since(expired) > time.Hour {
			expired = time.Now()
			a.member.History.Expire()
		}
	}
}

// isOutdated reports whether a survey must be repeated although this member has noticed no change.
// Troubles are followed closely, except by an overloaded member, whose surveys would prolong them.
func (s *survey) isOutdated(overloaded bool) bool {
	troubled := len(s.missing)+len(s.troubles) > 0
	return troubled && !overloaded || time.Since(s.ended) > calmSurveyLife
}

// signsOfTrouble summarizes what this member knows of the cluster without a survey.
func (a *API) signsOfTrouble() string {
	v, vitals := a.node.View(), a.localHealth().Vitals
	return fmt.Sprint(a.node.Leader(), len(v.Members), len(v.Alarms), len(vitals.Connected), vitals.Suspects,
		vitals.HistoryError)
}

// An incidentTracker turns lists of problems into incidents.
type incidentTracker struct {
	mu   sync.Mutex
	byID map[string]*incident // those that are ongoing, or may recur; see also causeKey
	last time.Time            // of the last current review
	// quorumSince is the start of the unbroken series of current reviews, or zero.
	quorumSince time.Time
}

type incident struct {
	history.Event
	lasted, recorded time.Duration // its length, and that in its last record
	// outages holds the services whose outage prolongs the incident after another problem has taken
	// its place.
	outages []string
}

// update returns the incidents that have changed.
func (t *incidentTracker) update(r *review, now time.Time) (changed []history.Event) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.byID == nil {
		t.byID = map[string]*incident{}
	}

	seen := map[string]bool{}
	for _, f := range r.found {
		joining := strings.HasPrefix(f.ID, "cluster/never_started/")
		if !f.Planned && !joining && (r.current || (f.Kind == problem.Cluster && !blamesPeer(f))) {
			for _, p := range f.Incidents() {
				seen[p.ID] = true
				changed = append(changed, t.observe(r, f, p, now)...)
			}
		}
	}
	for id, i := range t.byID {
		switch {
		case i.State == history.Ended && now.Sub(i.Until) > history.RecurrenceTime:
			delete(t.byID, id)
		case i.State == history.Ongoing && !seen[id] && r.current:
			if i.outages = r.selectDown(i.outages); len(i.outages) == 0 || r.isCauseGone(&i.Event) {
				i.State = history.Ended
			}
			if i.State == history.Ended || i.prolong(now, false) {
				changed = append(changed, i.Event)
			}
		}
	}
	t.noteQuorumLocked(r.current, now)
	return changed
}

// observe notes that p, which is f or a part of it, exists. It returns the incidents that have changed.
func (t *incidentTracker) observe(
	r *review, f problem.Finding, p problem.Problem, now time.Time,
) (changed []history.Event) {
	i := t.byID[p.ID]
	isNew, isWider := i == nil || i.State == history.Ended, false
	if !isNew && i.isOutgrownBy(p, r.covered[f.ID]) {
		if e := r.describe(f, p, now); e.Continues(&i.Event) {
			isWider = i.Widen(e)
		} else {
			i.State, isNew = history.Ended, true
			changed = append(changed, i.Event)
		}
	}
	if isNew {
		i = t.begin(r.describe(f, p, now))
	}

	if f.Severity == problem.Critical {
		i.outages = r.selectDown(i.Services)
	}
	if i.prolong(now, isNew || isWider) {
		changed = append(changed, i.Event)
	}
	return changed
}

// isOutgrownBy reports whether a problem may differ from what its incident records.
func (i *incident) isOutgrownBy(p problem.Problem, covered bool) bool {
	return string(p.Severity) != i.Severity || p.Kind == problem.HostLost || p.Kind == problem.Cluster ||
		(p.Kind == problem.ServiceDegraded && p.CauseID() != i.Cause) ||
		(i.Covered && !covered) || len(history.Union(i.Hosts, hostsOf(p))) > len(i.Hosts)
}

// begin starts an occurrence, as part of a recent incident with the same cause if there is one.
func (t *incidentTracker) begin(e history.Event) *incident {
	if e.Time.Before(t.last) { // it was not yet a problem then
		e.Time = t.last
	}
	if last := t.byID[e.ID]; last != nil {
		t.byID[causeKey(&last.Event)] = last
	}

	i := t.byID[causeKey(&e)]
	if i == nil {
		i = &incident{Event: e}
	}
	delete(t.byID, causeKey(&e))
	t.byID[e.ID] = i

	i.State, i.Until, i.Count = history.Ongoing, e.Time, i.Count+1
	i.Widen(e)
	return i
}

// causeKey is the key of an incident that has ended, and was followed by another of its problem.
func causeKey(e *history.Event) string {
	return e.ID + " " + e.Severity + " " + e.Cause + " " + e.Check
}

// prolong notes that the incident still lasts, and reports whether it must be recorded again.
func (i *incident) prolong(now time.Time, changed bool) bool {
	i.lasted += max(0, now.Sub(i.Until))
	i.Until, i.Seconds = now, max(1, int64(i.lasted/time.Second))
	// The member may be killed at any time. Growing intervals keep the records of a long incident few.
	interval := i.lasted / 10
	if i.Covered {
		interval = i.lasted / 2 // one failure may cover thousands of services
	}
	if !changed && i.lasted-i.recorded <= interval {
		return false
	}
	i.recorded = i.lasted
	return true
}

func (r *review) describe(f problem.Finding, p problem.Problem, now time.Time) history.Event {
	e := history.Event{
		Time: now, ID: p.ID, Kind: history.Incident, Action: string(p.Kind), Severity: string(p.Severity),
		Detail: detailOf(p), Services: history.Union(p.Services, []string{p.Service}), Hosts: hostsOf(p),
		Cause: p.CauseID(), Check: p.Check, Views: r.views(f, p.ID), Covered: r.covered[f.ID],
	}
	describeOwnView(&e, p, r.member)
	if !p.Since.IsZero() && p.Since.Before(now) {
		e.Time = p.Since.UTC()
	}
	if p.Kind != problem.Certificate && p.Kind != problem.Quota && p.Cause.Kind != "cause.host_revoked" {
		e.Key, e.Views = []byte(keyspace.Root), append(e.Views, operatorViews(e, p)...)
	}
	return e
}

func detailOf(p problem.Problem) string { return p.Problem.Text + " " + p.Cause.Text }

func hostsOf(p problem.Problem) []string {
	return history.Union([]string{p.Node, p.Member}, p.Nodes, p.AffectedNodes)
}

// observed returns the incidents that are ongoing or have just ended.
func (t *incidentTracker) observed() (events []history.Event) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, i := range t.byID {
		events = append(events, i.Event)
	}
	return events
}
