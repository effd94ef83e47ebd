package binding

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/musterhq/muster/internal/base/chanutil"
)

const (
	surveyTimeout = time.Second

	// Monitor probes an endpoint at these intervals. A probe of a member that the client does not use
	// costs that member a TLS handshake. But until an endpoint is probed again, a test restore at its
	// address can pass for a restore of the bound cluster.
	unknownInterval  = 5 * time.Second
	rejectedInterval = 15 * time.Second
	knownInterval    = 5 * time.Minute
	// slowInterval is the longest interval for an unknown endpoint whose probes time out.
	slowInterval = time.Minute
)

// Answer is a member's response to a probe.
type Answer struct {
	Identity
	HasLeader bool
	// NoHistory is set if the member has caught up with its leader but still reports no history ID.
	NoHistory bool
	// Revision is the member's revision, or 0 if it is unknown.
	Revision int64
}

// A Survey holds the answers of the endpoints that responded.
type Survey struct {
	endpoints []string
	answers   map[string]Answer
}

// takeSurvey is [TakeSurvey] with c's probe and a time limit.
func takeSurvey(ctx context.Context, c Conn, endpoints []string, enough func(Survey) bool) Survey {
	ctx, cancel := context.WithTimeout(ctx, surveyTimeout)
	defer cancel()
	return TakeSurvey(ctx, c.Probe, endpoints, enough)
}

// TakeSurvey probes the endpoints concurrently. The probe returns the zero Answer if it fails. If
// the callback "enough" is not nil, the survey ends as soon as the callback returns true.
func TakeSurvey(ctx context.Context, probe func(context.Context, string) Answer, endpoints []string, enough func(Survey) bool) Survey {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	s := Survey{endpoints, map[string]Answer{}}
	var mu sync.Mutex
	var probes sync.WaitGroup
	for _, endpoint := range endpoints {
		probes.Go(func() {
			if a := probe(ctx, endpoint); a.Known() {
				mu.Lock()
				defer mu.Unlock()
				s.answers[endpoint] = a
				if enough != nil && enough(s) {
					cancel()
				}
			}
		})
	}
	probes.Wait()
	return s
}

// Count returns the number of endpoints that belong to the given cluster.
func (s Survey) Count(id Identity) (n int) {
	for _, a := range s.answers {
		if a.proves(id) {
			n++
		}
	}
	return n
}

// HasMajority reports whether more than half of all endpoints belong to the given cluster.
func (s Survey) HasMajority(id Identity) bool { return 2*s.Count(id) > len(s.endpoints) }

// largest returns the cluster to which the most endpoints belong. In a tie, it returns the cluster
// whose endpoint is listed first.
func (s Survey) largest() (id Identity) {
	most := 0
	for _, endpoint := range s.endpoints {
		if a, ok := s.answers[endpoint]; ok && s.Count(a.Identity) > most {
			id, most = a.Identity, s.Count(a.Identity)
		}
	}
	return id
}

// Monitor probes c's endpoints until ctx ends. A client talks to only one member at a time. Without
// Monitor, the binding would therefore learn about few endpoints, and would be slow to notice an
// endpoint that belongs to another cluster.
//
// Monitor sends no probes until the binding has a cluster. It also retries failed writes of
// Config.File.
func (b *Binding) Monitor(ctx context.Context, c Conn) {
	if b.cfg.Policy == Any {
		return // under the policy Any, probes would make the binding switch between clusters
	}
	tick := time.NewTicker(time.Second)
	defer tick.Stop()
	due := map[string]time.Time{}
	epoch := b.Current()
	var patience time.Duration // grows while probes time out
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		if epoch != b.Current() {
			clear(due)
		}
		if epoch = b.Current(); !epoch.Known() {
			continue
		}
		endpoints := slices.DeleteFunc(c.Endpoints(), func(e string) bool { return time.Now().Before(due[e]) })
		began := time.Now()
		s := takeSurvey(ctx, c, endpoints, nil)
		// A member may be slow because it is overloaded, and each probe can cost it a handshake.
		if time.Since(began) >= surveyTimeout {
			patience = min(max(2*patience, unknownInterval), slowInterval)
		} else if len(endpoints) > 0 {
			patience = 0
		}
		for _, endpoint := range endpoints {
			if a, ok := s.answers[endpoint]; ok && epoch.Replaced() == nil {
				// If Check rejects the endpoint, the method Status reports that.
				_, _ = b.Check(ctx, c, endpoint, a.Identity)
			}
			interval := b.probeInterval(endpoint, s.answers[endpoint].Known())
			if !s.answers[endpoint].Known() {
				interval = max(interval, patience)
			}
			due[endpoint] = time.Now().Add(interval - rand.N(interval/4))
		}
		b.mu.Lock()
		if b.file.Err() != nil {
			b.saveLocked()
		}
		b.mu.Unlock()
	}
}

// probeInterval returns the time until an endpoint's next probe. It clears the rejection of an
// endpoint that no longer responds.
func (b *Binding) probeInterval(endpoint string, answered bool) time.Duration {
	b.mu.Lock()
	defer b.mu.Unlock()
	if !answered {
		delete(b.mu.rejections, endpoint)
	}
	if _, ok := b.mu.rejections[endpoint]; ok {
		return rejectedInterval
	}
	if b.mu.known[endpoint] {
		return knownInterval
	}
	return unknownInterval
}

// Accept binds to the cluster that answers at the given endpoint, regardless of the policy. It is
// called at an operator's request. It returns the identity of the bound cluster before and after
// the call. Use [Identity.Extends] to compare the two.
func (b *Binding) Accept(ctx context.Context, c Conn, endpoint string) (before, after Identity, err error) {
	endpoints := c.Endpoints()
	if !slices.Contains(endpoints, endpoint) {
		return before, after, fmt.Errorf("%.200q is not one of the endpoints: specify one of %s", endpoint, strings.Join(endpoints, ", "))
	}
	if !chanutil.Acquire(ctx, b.surveying) {
		return before, after, ctx.Err()
	}
	defer func() { <-b.surveying }()
	s := takeSurvey(ctx, c, endpoints, nil)
	a, ok := s.answers[endpoint]
	if !ok {
		return before, after, errors.New(endpoint + " does not answer: start the member at that address, or specify another endpoint")
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	defer b.saveLocked()
	b.mu.provisional = false
	if before = b.epoch.Load().Identity; a.Conflicts(before) || a.NoHistory && b.missesHistoryLocked(endpoint, a.Identity) {
		b.adoptLocked(s, a.Identity, "an operator accepted this cluster")
	} else {
		b.confirmLocked(endpoints, endpoint, a.Identity)
	}
	return before, b.epoch.Load().Identity, nil
}
