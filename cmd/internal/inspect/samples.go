package inspect

import (
	"context"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/musterhq/muster/cmd/internal/inspect/explain"
)

const (
	sampleEvery = 10 * time.Second
	// minSpacing is the minimum time between samples. It is needed because samples are taken on
	// requests as well as on a timer.
	minSpacing = 1500 * time.Millisecond
	sampleSpan = time.Hour
)

// sample is a reading of the member's counters.
type sample struct {
	time                              time.Time
	requests, syncSeconds             float64
	syncs                             uint64
	rev, keys, used, watchers, leases int64
	hasLeader                         bool
}

// meanSync returns the mean duration of the log syncs between two samples.
func meanSync(a, b sample) time.Duration {
	return time.Duration((b.syncSeconds - a.syncSeconds) / float64(max(1, b.syncs-a.syncs)) * float64(time.Second))
}

type sampler struct {
	mu   sync.Mutex
	kept []sample // oldest first; elements are never modified, so readers need no copy
}

func (a *API) takeSamples(ctx context.Context) {
	if a.node.WaitReady(ctx) != nil { // wait, so that log replay is not counted as load
		return
	}
	tick := time.NewTicker(sampleEvery)
	defer tick.Stop()
	for {
		a.sample()
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
	}
}

// sample takes a new sample unless the last one is recent. It returns all the samples that are
// kept.
func (a *API) sample() []sample {
	s := &a.samples
	s.mu.Lock()
	defer s.mu.Unlock()
	now, v := time.Now(), a.node.View()
	if len(s.kept) > 0 && now.Sub(s.kept[len(s.kept)-1].time) < minSpacing {
		return s.kept
	}
	next := sample{
		time: now, requests: a.member.Requests(), rev: v.KV.Rev(), keys: v.KV.Keys(), used: v.Used,
		watchers: a.node.Hub().Stats().Watchers, leases: int64(v.Leases.Len()), hasLeader: a.node.Leader() != 0,
	}
	next.syncs, next.syncSeconds = a.member.Syncs()
	s.kept = append(s.kept, next)
	s.kept = s.kept[slices.IndexFunc(s.kept, func(old sample) bool { return now.Sub(old.time) <= sampleSpan }):]
	return s.kept
}

type charts struct {
	Member   string    `json:"member"`
	Time     []int64   `json:"time"`
	Requests []float64 `json:"requests"`
	Writes   []float64 `json:"writes"`
	SyncMS   []float64 `json:"sync_ms"`
	Keys     []int64   `json:"keys"`
	Used     []int64   `json:"used_bytes"`
	Watchers []int64   `json:"watchers"`
	Leases   []int64   `json:"leases"`
}

func (a *API) charts(context.Context, *query) (any, error) {
	c, samples := charts{Member: explain.MemberName(a.node.View().Members, a.node.ID())}, a.sample()
	for i := min(1, len(samples)-1); i < len(samples); i++ {
		before, s := samples[max(0, i-1)], samples[i]
		seconds := max(s.time.Sub(before.time), minSpacing).Seconds()
		c.Time = append(c.Time, s.time.Unix())
		c.Requests = append(c.Requests, hundredths((s.requests-before.requests)/seconds))
		c.Writes = append(c.Writes, hundredths(float64(s.rev-before.rev)/seconds))
		c.SyncMS = append(c.SyncMS, milliseconds(meanSync(before, s)))
		c.Keys, c.Used = append(c.Keys, s.keys), append(c.Used, s.used)
		c.Watchers, c.Leases = append(c.Watchers, s.watchers), append(c.Leases, s.leases)
	}
	return c, nil
}

func hundredths(x float64) float64 { return math.Round(100*x) / 100 }

func milliseconds(d time.Duration) float64 { return hundredths(1000 * d.Seconds()) }
