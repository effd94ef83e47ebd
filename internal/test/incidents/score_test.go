package incidents

import (
	"slices"
	"testing"
	"time"
)

const (
	// window is the time after the start of an incident in which requests count.
	window = 90 * time.Second
	// shareWindow is the time over which an instance's share is measured. An average over the whole
	// incident would hide a short overload.
	shareWindow = 10 * time.Second
	// A client is still failing if it has lost a request within this time before the window ends.
	failingWindow = 5 * time.Second
	// A client has stalled if it has sent a request this much too late.
	stallTime = 500 * time.Millisecond
)

// A request is the outcome of one request of a client.
type request struct {
	Due      time.Time     // when the client's schedule had it sent
	Late     time.Duration // how much later it was sent
	Instance string        // the host that answered, or empty if the request was lost
	Error    string
}

// A score describes one client during one run of an incident.
type score struct {
	Lost    float64 // seconds' worth of requests
	Busiest float64 // the largest fraction of the requests in a shareWindow that one instance served
	Failing bool
	Stalled bool   // whether the machine was too busy for the figures to be trusted
	Error   string // why the first request was lost
}

// scoreRequests scores a client that sent rate requests a second, for an incident that began at
// start.
func scoreRequests(requests []request, start time.Time, rate int) score {
	var s score
	lost := 0
	served := map[string][]time.Time{}
	for _, r := range slices.SortedFunc(slices.Values(requests), func(a, b request) int { return a.Due.Compare(b.Due) }) {
		at := r.Due.Sub(start)
		if at < 0 || at >= window {
			continue
		}
		s.Stalled = s.Stalled || r.Late >= stallTime
		if r.Instance == "" {
			if lost++; lost == 1 {
				s.Error = r.Error
			}
			s.Failing = at >= window-failingWindow
		} else {
			recent := slices.DeleteFunc(served[r.Instance], func(due time.Time) bool { return r.Due.Sub(due) >= shareWindow })
			served[r.Instance] = append(recent, r.Due)
			s.Busiest = max(s.Busiest, float64(len(recent)+1)/shareWindow.Seconds()/float64(rate))
		}
	}
	s.Lost = float64(lost) / float64(rate)
	return s
}

// medianScore returns the median of each figure. It is failing if at least half of the scores are.
func medianScore(scores []score) score {
	var lost, busiest []float64
	failing := 0
	for _, s := range scores {
		lost, busiest = append(lost, s.Lost), append(busiest, s.Busiest)
		if s.Failing {
			failing++
		}
	}
	return score{Lost: median(lost), Busiest: median(busiest), Failing: 2*failing >= len(scores)}
}

func median(values []float64) float64 {
	values = slices.Sorted(slices.Values(values))
	return (values[(len(values)-1)/2] + values[len(values)/2]) / 2
}

func TestScoresCountOnlyTheWindow(t *testing.T) {
	const rate = 4
	// Each case maps a range of seconds to the instance that serves it, or to "" for losses. Four
	// instances take turns at all other times.
	for name, c := range map[string]struct {
		ranges map[[2]int]string
		want   score
	}{
		"no incident":        {nil, score{Busiest: 0.25}},
		"outside the window": {map[[2]int]string{{-5, 0}: "", {90, 100}: ""}, score{Busiest: 0.25}},
		"two outages":        {map[[2]int]string{{0, 3}: "", {80, 85}: ""}, score{Lost: 8, Busiest: 0.25}},
		"no recovery":        {map[[2]int]string{{0, 100}: ""}, score{Lost: 90, Failing: true}},
		"a short overload":   {map[[2]int]string{{15, 25}: "a"}, score{Busiest: 1}},
	} {
		start := time.Unix(1000, 0)
		var requests []request
		for i := 100*rate - 1; i >= -5*rate; i-- {
			r := request{Due: start.Add(time.Duration(i) * time.Second / rate), Instance: string("abcd"[i&3])}
			for seconds, instance := range c.ranges {
				if i >= seconds[0]*rate && i < seconds[1]*rate {
					r.Instance = instance
				}
			}
			requests = append(requests, r)
		}
		if got := scoreRequests(requests, start, rate); got != c.want {
			t.Errorf("%s: got %+v, want %+v", name, got, c.want)
		}
	}
}

func TestMediansIgnoreAnOutlier(t *testing.T) {
	scores := []score{{Lost: 90, Busiest: 0.25, Failing: true}, {Lost: 1, Busiest: 1}, {Lost: 2, Busiest: 0.5}}
	if got, want := medianScore(scores), (score{Lost: 2, Busiest: 0.5}); got != want {
		t.Errorf("three runs: got %+v, want %+v", got, want)
	}
	if got, want := medianScore(scores[:2]), (score{Lost: 45.5, Busiest: 0.625, Failing: true}); got != want {
		t.Errorf("two runs: got %+v, want %+v", got, want)
	}
}
