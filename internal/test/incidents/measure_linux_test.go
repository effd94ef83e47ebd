package incidents

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/program"
)

const (
	checkInterval = 10 * time.Second
	// warmUp is how long all clients must have lost nothing before an incident. It covers the time
	// in which the balancer ramps up a new instance.
	warmUp = 10 * time.Second
	// A run ends early once settleTime has passed since the incident's last step, and no client has
	// lost a request for quietTime. The former exceeds a lease's TTL and three failed checks, which
	// are the slowest reactions.
	settleTime = 50 * time.Second
	quietTime  = 20 * time.Second
	// With fewer idle cores than this on average, requests may time out for lack of CPU time.
	minIdleCores = 0.1
)

// A result holds the scores of one run, by client.
type result struct {
	Scores map[string]score
	Steps  time.Duration // how long the incident's steps took
}

// A load is a running client, and the requests that it has finished.
type load struct {
	process  *program.Process
	read     int // bytes of the process's output that have been decoded
	requests []request
	lastLoss time.Time
	reached  map[string]bool // the hosts that have answered
}

// measure runs an incident, which begins the time phase after a health check of the first host.
func (s *site) measure(in incident, clients []string, phase time.Duration) result {
	if in.prepare != nil {
		in.prepare(s)
	}
	var loads []*load
	for _, client := range clients {
		process := s.spawnSelf(s.client, "client "+client+" "+s.serviceName())
		loads = append(loads, &load{process: process, lastLoss: time.Now(), reached: map[string]bool{}})
	}
	// quietFor reads the clients' new output, and reports whether all have lost nothing for d.
	quietFor := func(d time.Duration) bool {
		for _, l := range loads {
			s.check(l.update())
		}
		return !slices.ContainsFunc(loads, func(l *load) bool { return time.Since(l.lastLoss) < d })
	}
	cluster.Eventually(s.t, 2*time.Minute, time.Second, "the clients lose nothing, and nginx reaches all hosts", func() bool {
		// Only nginx is certain to use every instance: glibc and the balancer have preferences.
		return quietFor(warmUp) && len(loads[slices.Index(clients, "nginx")].reached) == len(s.hosts)
	})

	probed, err := os.Stat(s.hosts[0].Path("home/" + probedFile))
	s.check(err)
	start := probed.ModTime().Add(phase)
	for start.Before(time.Now()) {
		start = start.Add(checkInterval)
	}
	time.Sleep(time.Until(start))
	idle := s.idleTime()
	in.happen(s)
	r := result{Scores: map[string]score{}, Steps: time.Since(start)}
	for {
		over := time.Since(start) > window+requestTimeout+time.Second // the last requests have ended
		if stable := quietFor(quietTime) && time.Since(start) > r.Steps+settleTime; stable || over {
			break
		}
		time.Sleep(time.Second)
	}
	saturated := (s.idleTime()-idle)/time.Since(start).Seconds() < minIdleCores
	for i, l := range loads {
		score := scoreRequests(l.requests, start, *rate)
		score.Stalled = score.Stalled || saturated
		r.Scores[clients[i]] = score
	}
	return r
}

// idleTime returns the seconds for which the machine's cores have been idle, in total.
func (s *site) idleTime() (idle float64) {
	text, err := os.ReadFile("/proc/uptime")
	s.check(err)
	_, err = fmt.Sscan(string(text), new(float64), &idle)
	s.check(err)
	return idle
}

// update decodes the client's new output. It fails if the client has exited or hangs, because a
// request that is not reported would not count as lost.
func (l *load) update() error {
	for line := range strings.Lines(l.process.Log()[l.read:]) {
		if !strings.HasSuffix(line, "\n") {
			break
		}
		l.read += len(line)
		var r request
		if json.Unmarshal([]byte(line), &r) != nil {
			continue // a log message
		}
		l.requests = append(l.requests, r)
		if r.Instance != "" {
			l.reached[r.Instance] = true
		} else if r.Due.After(l.lastLoss) {
			l.lastLoss = r.Due
		}
	}
	if n := len(l.requests); l.process.Ended() || n > 0 && time.Since(l.requests[n-1].Due) > quietTime {
		return errors.New("a client has stopped sending requests")
	}
	return nil
}
