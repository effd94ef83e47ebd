package ctl

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/app/inspect"
	"github.com/musterhq/muster/internal/app/inspect/problem"
)

func TestFollowerReportsEachChangeOnce(t *testing.T) {
	// Each character is a poll that finds a warning, a critical problem, a lost host, a vanished
	// service or none. The lists of "?" and "W" are stale.
	for polls, want := range map[string]string{
		"cc.....":        "",
		"ccccc....":      "began@3 ended@7",
		"cc.cc.cc.cc":    "began@4",
		"ccccWc":         "began@3",
		"cccchhhhh...":   "began@3 began@7 ended@11 ended@11",
		"wwwwhhhhh":      "began@3 began@7",
		"wwwwvvvvv":      "began@3 began@7",
		"wwwwcc":         "began@3 changed@4",
		"cccc??????cccc": "began@3",
	} {
		f := follower{delay: 3 * time.Second, known: map[string]*followed{}}
		var got []string
		for i, poll := range polls {
			list := inspect.Problems{Head: inspect.Head{Stale: poll == '?' || poll == 'W'}}
			switch poll {
			case 'w', 'W':
				list.Problems = []problem.Problem{{ID: "service_down/web", Severity: problem.Warning, Service: "web"}}
			case 'c':
				list.Problems = []problem.Problem{{ID: "service_down/web", Severity: problem.Critical, Service: "web"}}
			case 'v':
				list.Problems = []problem.Problem{{
					ID: "service_vanished/web", Kind: problem.ServiceVanished,
					Service: "web",
				}}
			case 'h':
				list.Problems = []problem.Problem{{
					ID: "host_lost/h1", Severity: problem.Critical,
					Services: []string{"web"},
				}}
			}
			f.observe(list, time.Unix(int64(i), 0))
			for _, c := range f.notice().Changes {
				got = append(got, fmt.Sprint(c.State, "@", i))
			}
			f.delivered()
		}
		if strings.Join(got, " ") != want {
			t.Errorf("%s: got %q, want %q", polls, got, want)
		}
	}
}
