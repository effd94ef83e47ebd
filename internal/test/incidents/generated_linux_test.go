package incidents

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"time"
)

// events holds what can happen to some of the hosts in a generated incident.
var events = []struct {
	title  string
	happen func(*site, []*host)
}{
	{"lose power", (*site).powerOff},
	{"shut down undrained", func(s *site, hosts []*host) {
		for _, h := range hosts {
			s.stop(h)
		}
		s.powerOff(hosts)
	}},
	{"lose their applications", func(_ *site, hosts []*host) {
		for _, h := range hosts {
			h.app.Kill()
		}
	}},
	{"hang", (*site).hang},
	{"restart their applications", func(s *site, hosts []*host) {
		for _, h := range hosts {
			h.app.Kill()
			s.startApp(h)
		}
	}},
	{"lose their agents", func(_ *site, hosts []*host) { killUnits(hosts) }},
	{"are cut off from the servers", func(s *site, hosts []*host) { s.cut(hosts) }},
	{"are drained", func(s *site, hosts []*host) {
		for _, h := range hosts {
			s.drain(h)
		}
	}},
}

// generate returns n incidents of one to three events. Each event affects other hosts, and one host is
// always spared, so that every lost request could have been served.
func generate(n int, seed uint64) (all []incident) {
	r := rand.New(rand.NewPCG(seed, 0))
	for number := 1; number <= n; number++ {
		size := []int{2, 3, 5, 8}[r.IntN(4)]
		var titles []string
		var steps []func(*site)
		for next, left := 0, 1+r.IntN(3); left > 0 && next < size-1; left-- {
			first, count := next, 1+r.IntN(size-1-next)
			event, gap := events[r.IntN(len(events))], time.Duration(min(first, 1)*r.IntN(20))*time.Second
			next += count
			titles = append(titles, fmt.Sprintf("%d %s", count, event.title))
			steps = append(steps, func(s *site) {
				time.Sleep(gap)
				event.happen(s, s.hosts[first:first+count])
			})
		}

		all = append(all, incident{
			list: generated, name: fmt.Sprint("generated-", number), hosts: size,
			title: fmt.Sprintf("Of %d hosts, %s", size, strings.Join(titles, ", then ")),
			happen: func(s *site) {
				for _, step := range steps {
					step(s)
				}
			},
		})
	}
	return all
}
