package inspect

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	"github.com/musterhq/muster/cmd/internal/inspect/explain"
	"github.com/musterhq/muster/core/membership"
	"github.com/musterhq/muster/core/node"
	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/diagnosis/doctor"
	"github.com/musterhq/muster/internal/diagnosis/phrase"
	"github.com/musterhq/muster/internal/identity/certclock"
	"github.com/musterhq/muster/internal/identity/enroll"
)

const (
	// surveyWait is how long a request waits for a new survey if it could use the previous one.
	// Healthy members answer sooner, and a hung member must not delay the list of problems.
	surveyWait = 100 * time.Millisecond
	// surveyLife is how long after its end a survey may be used in place of one that is delayed.
	surveyLife = 5 * time.Second
	// settleTime lets all members notice that a peer has died or returned. It is longer than the
	// transport's pause between attempts to connect.
	settleTime = 250 * time.Millisecond
)

// A survey holds the health reports of all members, and the troubles that they show. It is immutable.
type survey struct {
	ended       time.Time
	members     []membership.Member // sorted by name
	replies     []reply             // in the order of members
	missing     []phrase.Phrase
	summary     phrase.Phrase
	troubles    []doctor.Trouble
	advice      []doctor.Trouble
	rotation    enroll.Status        // zero unless the CAs are being rotated
	absentSince map[string]time.Time // by name, for the members that the leader does not hear from
	behind      bool                 // this member does not serve
}

func (s *survey) hasTrouble(kinds ...string) bool {
	return slices.ContainsFunc(s.troubles, func(t doctor.Trouble) bool { return slices.Contains(kinds, t.Problem.Kind) })
}

// takeSurvey asks every member for its health. When a member dies or returns, the others notice at
// different moments, and meanwhile their reports look like a fault of the network. A survey that
// shows such a fault is therefore repeated once, unless it has already waited for a hung member.
func (a *API) takeSurvey(ctx context.Context) *survey {
	deadline := time.Now().Add(a.peerWait())
	s := a.surveyOnce(ctx)
	if s.hasTrouble("trouble.silent", "trouble.peer_url", "trouble.not_serving") && s.ended.Before(deadline) {
		defer yieldIfSlow(ctx)()
		if retry.Sleep(ctx, settleTime) {
			return a.surveyOnce(ctx)
		}
	}
	return s
}

func (a *API) surveyOnce(ctx context.Context) *survey {
	members := slices.SortedFunc(slices.Values(a.node.View().Members), func(a, b membership.Member) int { return cmp.Compare(a.Name, b.Name) })
	s := &survey{members: members, absentSince: map[string]time.Time{}}
	var rotation sync.WaitGroup
	rotation.Go(func() { s.rotation = a.surveyRotation(ctx) })
	s.replies, s.missing = a.queryAll(ctx, members, peerQuery{Health: true})
	rotation.Wait()
	s.ended = time.Now()
	exam := doctor.Exam{Now: certclock.Now(), Inside: true}
	for i, r := range s.replies {
		exam.Members = append(exam.Members, toDoctorMember(members[i], r))
		if members[i].ID == a.node.ID() {
			s.behind = exam.Members[i].Reads == node.NotServing
		}
		for _, absence := range r.Absences {
			s.absentSince[explain.MemberName(members, absence.Member)] = absence.From.UTC()
		}
	}
	s.summary, s.troubles = exam.Diagnose()
	s.advice = exam.VolumeAdvice()
	if gaps := exam.Gaps(); len(gaps) > 0 && len(s.troubles) == 0 {
		s.summary, s.missing = phrase.New("cluster.unchecked"), append(s.missing, gaps...)
	}
	return s
}

// lacksQuorum reports whether this member's state may be behind the cluster's. The survey may be nil.
func (a *API) lacksQuorum(s *survey) bool {
	return a.node.Leader() == 0 || (s != nil && (s.behind || s.hasTrouble("trouble.no_quorum")))
}

// A surveyor lets concurrent requests share one survey.
type surveyor struct {
	mu      sync.Mutex
	last    *survey
	running chan struct{} // closed when the current survey ends; nil if none is running
}

// latest returns the last survey that has ended, or nil.
func (s *surveyor) latest() *survey {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.last
}

// recentSurvey starts a survey unless one is running, and returns its result. If the survey is
// delayed, it returns the previous one instead, provided that this ended at most maxAge ago. It
// returns nil if there is no result after the timeout.
func (a *API) recentSurvey(ctx context.Context, maxAge, timeout time.Duration) *survey {
	s := &a.surveys
	usable := func() *survey {
		s.mu.Lock()
		defer s.mu.Unlock()
		if s.last == nil || time.Since(s.last.ended) > maxAge {
			return nil
		}
		return s.last
	}
	previous := usable()
	if previous != nil {
		timeout = surveyWait
	}
	select {
	case <-a.startSurvey(): //nolint:contextcheck // the survey is shared, so it outlives the request
	case <-time.After(timeout):
	case <-ctx.Done():
	}
	return cmp.Or(usable(), previous)
}

// startSurvey returns a channel that is closed when the current survey, or a new one, has ended.
func (a *API) startSurvey() <-chan struct{} {
	s := &a.surveys
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.running == nil {
		s.running = make(chan struct{})
		go func() {
			result := a.takeSurvey(context.Background()) // its queries have a timeout
			s.mu.Lock()
			defer s.mu.Unlock()
			close(s.running)
			s.last, s.running = result, nil
		}()
	}
	return s.running
}
