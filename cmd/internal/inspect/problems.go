package inspect

import (
	"cmp"
	"context"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/internal/diagnosis/doctor"
	"github.com/musterhq/muster/internal/diagnosis/phrase"
	"github.com/musterhq/muster/internal/diagnosis/problem"
	"github.com/musterhq/muster/internal/limit/budget"
	"github.com/musterhq/muster/internal/registry/linkstate"
)

// Problems is the response of the route "problems".
type Problems struct {
	Head
	Summary  phrase.Phrase     `json:"summary"`
	Count    int               `json:"count"`
	Problems []problem.Problem `json:"problems"`
	Next     string            `json:"next,omitempty"`
	// Down names all services that a critical problem covers. A problem names only a few.
	Down []string `json:"down,omitempty"`
	// Restricted is set if the caller may not read all of Muster's own keys, so that the list may
	// omit problems of services, hosts or links.
	Restricted bool            `json:"restricted,omitempty"`
	Missing    []phrase.Phrase `json:"missing"`
	// HiddenCritical is the number of critical problems, of any kind, that the caller may not see.
	HiddenCritical int `json:"hidden_critical"`
	// Advice says what the caller should do although nothing is broken. Count does not include it.
	Advice []doctor.Trouble `json:"advice,omitempty"`
}

// problems serves the list of problems. It reads the member's own state, and does not wait for a
// quorum.
func (a *API) problems(ctx context.Context, q *query) (any, error) {
	kinds := []string{"all"}
	for _, kind := range problem.Kinds {
		kinds = append(kinds, string(kind))
	}
	limit, kind := q.limit(100), q.choice("kind", kinds...)
	if q.err != nil {
		return nil, q.err
	}
	stop := yieldIfSlow(ctx)
	s := a.recentSurvey(ctx, surveyLife, Wait)
	stop()
	if err := budget.Build(ctx); err != nil {
		return nil, err
	}
	v := a.node.View()
	permit, err := a.member.Permit(ctx, v)
	if err != nil {
		return nil, newError(http.StatusUnauthorized, "login")
	}
	d := a.diagnoseFor(v, permit, isRoot(ctx, v), s)
	d.Advice = problem.Advice(d.state)
	if s != nil {
		d.Advice = append(d.Advice, s.advice...)
	}
	if kind != "all" {
		d.found = slices.DeleteFunc(d.found, func(f problem.Finding) bool { return string(f.Kind) != kind })
	}
	return a.listProblems(d, q.Get("from"), limit), nil
}

// A diagnosis is the result of the rules for one caller.
type diagnosis struct {
	Problems // without a page of problems or advice
	state    *problem.State
	found    []problem.Finding
}

// isRoot reports whether the caller has the root role, as all do while authentication is disabled.
func isRoot(ctx context.Context, v *machine.View) bool {
	return v.Auth.CheckAdmin(access.From(ctx).User) == nil
}

// diagnose applies the rules to the keys of v that the permit allows and, for root, to enrollment.
// The survey may be nil.
func (a *API) diagnose(v *machine.View, permit machine.Permit, root bool, s *survey) diagnosis {
	r := currentReader(v, permit, root)
	state, notes := a.problemState(r, s)
	a.addRecipes(state, r)
	d := diagnosis{state: state}
	d.found, d.Down = problem.FindWithOutages(state)
	d.Head = Head{Rev: v.KV.Rev(), NewestRev: v.KV.Rev(), OldestRev: max(v.KV.CompactRev(), 1), Stale: a.lacksQuorum(s)}
	d.Restricted, d.Missing = !r.readable(prefix(linkstate.Reserved)), notes
	switch {
	case d.Stale:
		d.Summary = phrase.New("cluster.troubled_stale", "count", len(d.found))
	case len(d.found) > 0:
		d.Summary = phrase.New("cluster.troubled", "count", len(d.found))
	case s == nil || state.Registry == nil:
		d.Summary = phrase.New("cluster.unchecked")
	default:
		d.Summary = s.summary
	}
	if s != nil {
		d.Missing = append(d.Missing, s.missing...)
	}
	a.sightings.note(d.found, time.Now(), s != nil && root)
	return d
}

// listProblems describes a page of the problems, starting at the given position.
func (a *API) listProblems(d diagnosis, from string, limit int) Problems {
	list := d.Problems
	list.Count, list.Problems = len(d.found), []problem.Problem{}
	first, _ := slices.BinarySearchFunc(d.found, from, func(f problem.Finding, from string) int { return strings.Compare(f.Position, from) })
	for _, f := range d.found[first:] {
		if len(list.Problems) == limit {
			list.Next = f.Position
			break
		}
		p := f.Describe()
		if p.Since.IsZero() {
			p.Start = problem.Start{Since: cmp.Or(a.sightings.first(p.ID), time.Now()).UTC(), AtLeast: true}
		}
		list.Problems = append(list.Problems, p)
	}
	return list
}

// sightingGap is the longest time between two sightings of a problem that count as one occurrence.
// After a longer time, the problem may have cleared and returned while no one looked. The gap is
// longer than the usual intervals between scrapes.
const sightingGap = 90 * time.Second

// sightings remembers when this member first saw each current problem. It dates the problems whose
// records hold no time.
type sightings struct {
	mu   sync.Mutex
	byID map[string]sighting
}

type sighting struct{ first, last time.Time }

// note records the problems that were found at the given time. If the list is complete, all other
// problems have cleared.
func (s *sightings) note(found []problem.Finding, now time.Time, complete bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.byID == nil {
		s.byID = map[string]sighting{}
	}
	for _, f := range found {
		seen, ok := s.byID[f.ID]
		if !ok || now.Sub(seen.last) > sightingGap {
			seen.first = now
		}
		s.byID[f.ID] = sighting{seen.first, now}
	}
	for id, seen := range s.byID {
		if complete && seen.last.Before(now) || now.Sub(seen.last) > sightingGap {
			delete(s.byID, id)
		}
	}
}

// first returns when a problem was first seen, or the zero time.
func (s *sightings) first(id string) time.Time {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.byID[id].first
}
