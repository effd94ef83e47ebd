package v2http

import (
	"fmt"
	"math"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

const statsPath = "/v2/stats"

// Status is a member's current status, as reported by the server.
type Status struct {
	ID, Leader, Applied uint64
	Name                string
	Removed             []uint64 // ids of members that were removed
	Expired             int64    // number of leases that have ended
}

// counts holds the statistics for /v2/stats/store: the key requests that this member has served.
type counts struct {
	done     [7]struct{ success, fail atomic.Int64 } // by operation
	watchers atomic.Int64
}

// Indexes into counts.done and countNames.
const (
	countGets = iota
	countSets
	countDeletes
	countUpdates
	countCreates
	countSwaps
	countDeletesIf
)

var countNames = [...]string{"gets", "sets", "delete", "update", "create", "compareAndSwap", "compareAndDelete"}

// count records the outcome of a request.
func (c *counts) count(method string, r *request, err error) {
	conditional := r.prevValue != "" || r.prevIndex != 0
	op := countSets
	switch {
	case method == http.MethodGet || method == http.MethodHead:
		op = countGets
	case method == http.MethodDelete && conditional:
		op = countDeletesIf
	case method == http.MethodDelete:
		op = countDeletes
	case method == http.MethodPost || r.prevExist != nil && !*r.prevExist:
		op = countCreates
	case conditional:
		op = countSwaps
	case r.prevExist != nil:
		op = countUpdates
	}
	if err != nil {
		c.done[op].fail.Add(1)
	} else {
		c.done[op].success.Add(1)
	}
}

// serveStats handles /v2/stats.
func (h *Handler) serveStats(w http.ResponseWriter, q *http.Request) {
	what := q.URL.Path[len(statsPath):]
	if what != "/store" && what != "/self" && what != "/leader" {
		http.NotFound(w, q)
		return
	}
	if q.Method != http.MethodGet {
		notAllowed(w, "GET")
		return
	}
	now := h.cfg.Status()
	switch what {
	case "/store":
		all := map[string]int64{"watchers": h.counts.watchers.Load(), "expireCount": now.Expired}
		for i, name := range countNames {
			all[name+"Success"], all[name+"Fail"] = h.counts.done[i].success.Load(), h.counts.done[i].fail.Load()
		}
		writeJSON(w, http.StatusOK, all)
	case "/self":
		writeJSON(w, http.StatusOK, h.self(now))
	case "/leader":
		if now.Leader != now.ID {
			writeError(w, http.StatusForbidden, "not current leader")
			return
		}
		writeJSON(w, http.StatusOK, map[string]any{"leader": fmt.Sprintf("%x", now.ID), "followers": h.cfg.Followers.stats(now.Removed)})
	}
}

// self returns the body of /v2/stats/self, without etcd's append counts (see /metrics).
func (h *Handler) self(now Status) any {
	state := "StateFollower"
	if now.Leader == now.ID {
		state = "StateLeader"
	}
	return struct {
		Name   string    `json:"name"`
		ID     string    `json:"id"`
		State  string    `json:"state"`
		Start  time.Time `json:"startTime"`
		Leader any       `json:"leaderInfo"`
	}{now.Name, fmt.Sprintf("%x", now.ID), state, h.start.UTC(), map[string]string{"leader": fmt.Sprintf("%x", now.Leader)}}
}

// Followers collects the response times of a leader's followers. It is safe for concurrent use.
type Followers struct {
	mu  sync.Mutex // guards the field below
	all map[uint64]*follower
}

// A follower holds statistics of one member's response times, in seconds. The variance is computed
// with Welford's online algorithm.
type follower struct {
	current, mean, deviation, least, most float64
	success, fail                         int64
}

func (f *Followers) update(id uint64, change func(*follower)) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.all == nil {
		f.all = map[uint64]*follower{}
	}
	if f.all[id] == nil {
		f.all[id] = &follower{least: math.Inf(1)}
	}
	change(f.all[id])
}

// Answered records a response from a follower and its latency.
func (f *Followers) Answered(id uint64, took time.Duration) {
	f.update(id, func(one *follower) {
		d := took.Seconds()
		one.success++
		off := d - one.mean
		one.mean += off / float64(one.success)
		one.deviation += off * (d - one.mean)
		one.current, one.least, one.most = d, min(one.least, d), max(one.most, d)
	})
}

// Lost records a message that could not be delivered to a follower.
func (f *Followers) Lost(id uint64) { f.update(id, func(one *follower) { one.fail++ }) }

type followerStats struct {
	Latency struct {
		Current   float64 `json:"current"`
		Average   float64 `json:"average"`
		Deviation float64 `json:"standardDeviation"`
		Minimum   float64 `json:"minimum"`
		Maximum   float64 `json:"maximum"`
	} `json:"latency"`
	Counts struct {
		Fail    int64 `json:"fail"`
		Success int64 `json:"success"`
	} `json:"counts"`
}

// stats returns the statistics of all followers that have not been removed.
func (f *Followers) stats(removed []uint64) map[string]followerStats {
	f.mu.Lock()
	defer f.mu.Unlock()
	out := map[string]followerStats{}
	for id, one := range f.all {
		if slices.Contains(removed, id) {
			continue
		}
		var s followerStats
		s.Counts.Fail, s.Counts.Success = one.fail, one.success
		if one.success > 0 {
			l := &s.Latency
			l.Current, l.Average, l.Minimum, l.Maximum = one.current, one.mean, one.least, one.most
			l.Deviation = math.Sqrt(one.deviation / float64(one.success))
		}
		out[fmt.Sprintf("%x", id)] = s
	}
	return out
}
