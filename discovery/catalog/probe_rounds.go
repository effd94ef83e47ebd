package catalog

import (
	"context"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/musterhq/muster/internal/base/chanutil"
	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/base/socket"
)

const (
	probesPerSecond = 20
	// probeTimeout leaves the kernel time to repeat a lost packet once.
	probeTimeout = 1500 * time.Millisecond
	// firstResultWait is how long a round waits for the first probes of its targets. A target that
	// takes longer counts as unreachable until it accepts.
	firstResultWait = 300 * time.Millisecond
	// A failed probe is repeated after failureGap, and successes at gaps that grow to maxSuccessGap.
	failureGap    = 5 * time.Second
	maxSuccessGap = 15 * time.Second
	// maxVisibleProbes limits the connections to a target on systems where its application sees them.
	// MariaDB blocks a host after 100 connections without a login.
	maxVisibleProbes = 50
)

type probeResult struct {
	target *target
	reach  reach
}

// start probes until the returned function is called.
func (p *prober) start(ctx context.Context) (stop func()) {
	ctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	var running sync.WaitGroup
	running.Go(func() {
		for ctx.Err() == nil {
			p.publish(nil)
			r := p.nextRound(time.Now())
			if len(r.first)+len(r.repeated) > 0 {
				p.runRound(ctx, r, &running)
			} else {
				p.wait(ctx, r.next)
			}
		}
	})
	return func() {
		cancel()
		running.Wait()
	}
}

// wait waits for news, or until the given time unless that is zero.
func (p *prober) wait(ctx context.Context, until time.Time) {
	var due <-chan time.Time
	if !until.IsZero() {
		due = time.After(time.Until(until))
	}
	select {
	case <-ctx.Done():
	case <-p.wake:
	case <-due:
	}
}

// A round holds the targets that are probed together.
type round struct {
	first, repeated []*target
	next            time.Time // when another target is due, or zero
}

// nextRound returns the targets that have waited longest. It also drops the outdated results that
// nobody needs.
func (p *prober) nextRound(now time.Time) (r round) {
	p.catalog.publishing.Lock()
	defer p.catalog.publishing.Unlock()

	var due []*target
	for key, service := range p.services {
		for id, t := range service.targets {
			switch {
			case t.busy:
			case t.due.After(now):
				if r.next.IsZero() || t.due.Before(r.next) {
					r.next = t.due
				}
			case !t.wanted:
				delete(service.targets, id)
				p.outdated[key] = true
				chanutil.Signal(p.wake)
			case socket.CanHalfOpen || t.successes < maxVisibleProbes:
				due = append(due, t)
			}
		}
	}

	// The random order makes the first probes a fair sample of all services.
	rand.Shuffle(len(due), func(a, b int) { due[a], due[b] = due[b], due[a] })
	slices.SortStableFunc(due, func(a, b *target) int { return a.due.Compare(b.due) })
	for _, t := range due[:min(len(due), probesPerSecond)] {
		t.busy = true
		if t.due.IsZero() {
			r.first = append(r.first, t)
		} else {
			r.repeated = append(r.repeated, t)
		}
	}
	return r
}

// runRound starts the probes of a round, and returns when the rate limit allows the next one. It
// publishes the first results together, because successes arrive before failures.
func (p *prober) runRound(ctx context.Context, r round, running *sync.WaitGroup) {
	end := time.Now().Add(time.Duration(len(r.first)+len(r.repeated)) * time.Second / probesPerSecond)
	var first sync.WaitGroup
	for _, t := range r.first {
		first.Go(func() { p.probe(ctx, t) })
	}
	for _, t := range r.repeated {
		running.Go(func() { p.probe(ctx, t) })
	}

	answered, cancel := context.WithTimeout(ctx, firstResultWait)
	running.Go(func() {
		defer cancel()
		first.Wait()
	})
	<-answered.Done()
	if ctx.Err() == nil {
		p.publish(r.first)
	}
	retry.Sleep(ctx, time.Until(end))
}

func (p *prober) probe(ctx context.Context, t *target) {
	result := probeResult{t, p.dial(ctx, t.addr)}
	if ctx.Err() != nil {
		return
	}

	p.mu.Lock()
	defer p.mu.Unlock()
	p.mu.results = append(p.mu.results, result)
	chanutil.Signal(p.wake)
}

// publish applies the new requests and results, and publishes a snapshot if they make a difference.
// The awaited targets count as unreachable unless they have a result.
func (p *prober) publish(awaited []*target) {
	c := p.catalog
	c.publishing.Lock()
	defer c.publishing.Unlock()
	s := c.snap.Load()
	if s == nil {
		return
	}

	p.mu.Lock()
	requests, results := p.mu.requests, p.mu.results
	p.mu.requests, p.mu.results = map[siteService]map[string]bool{}, nil
	p.mu.Unlock()

	p.forgetAbsent(s)
	for key, ids := range requests {
		if service := p.services[key]; service != nil {
			maps.Copy(service.requested, ids)
			p.outdated[key] = true
		}
		p.notice(s, key)
	}
	for _, t := range awaited {
		p.record(t, unreachable)
	}
	for _, r := range results {
		r.target.busy = false
		p.record(r.target, r.reach)
	}

	if len(p.outdated) > 0 {
		c.publishLocked(Change{Old: s, New: s})
	}
}

// record stores a result, and schedules the target's next probe.
func (p *prober) record(t *target, result reach) {
	if result != t.reach {
		t.reach = result
		p.outdated[t.service] = true
	}

	gap := failureGap
	if result == accepted {
		gap = retry.Backoff{First: time.Second, Max: maxSuccessGap}.Delay(t.successes)
		t.successes++
	}
	t.due = time.Now().Add(gap - rand.N(gap/5))
}
