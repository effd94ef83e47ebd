package ctl

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/cmd/internal/inspect"
	"github.com/musterhq/muster/internal/diagnosis/phrase"
	"github.com/musterhq/muster/internal/diagnosis/problem"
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
			list := inspect.Problems{Stale: poll == '?' || poll == 'W'}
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

func TestOutageThatNoProblemNamesIsNotResolved(t *testing.T) {
	f := follower{known: map[string]*followed{}}
	f.observe(inspect.Problems{Problems: []problem.Problem{{ID: "service_down/web", Service: "web"}}}, time.Unix(0, 0))
	f.delivered()
	for ended, down := range []string{"web", "pay"} {
		f.observe(inspect.Problems{Down: []string{down}}, time.Unix(1, 0))
		if got := f.notice(); len(got.Changes) != ended {
			t.Errorf("while %s is down, got %+v", down, got)
		}
	}
}

func TestNoticeMentionsNobody(t *testing.T) {
	const harmless = "ann@example.com got <nil> from /?a=1&b=2, and 1 < 2"
	for output, want := range map[string]string{
		"<!channel> <!subteam^S1> <@U1> <#C1>": "‹!channel> ‹!subteam^S1> ‹(at)U1> ‹#C1>",
		"@all _@ops_ .@ann @@bob &#64;all":     "(at)all _(at)ops_ .(at)ann (at)(at)bob & #64;all",
		"x@everyone <@&1>":                     "x(at)everyone ‹(at)&1>",
		"<AT>General</AT> <users/all>":         "‹AT>General</AT> ‹users/all>",
		harmless:                               harmless,
	} {
		text := phrase.New("cause.instance_critical_output", "instance", "a", "output", output)
		f := follower{known: map[string]*followed{}}
		f.observe(inspect.Problems{Problems: []problem.Problem{{Problem: text, Cause: text}}}, time.Unix(0, 0))
		if n := f.notice(); strings.Count(n.Text, want) != 2 || n.Changes[0].Cause.Args["output"] != want {
			t.Errorf("got %+v, want %q", n, want)
		}
	}
}

func TestNoticeFollowsAnOutageFromProblemToProblem(t *testing.T) {
	lost := problem.Problem{ID: "host_lost/h1", Severity: problem.Critical, Services: []string{"web"}}
	eased := problem.Problem{ID: lost.ID, Severity: problem.Warning}
	down := problem.Problem{ID: "down", Kind: problem.ServiceDown, Severity: problem.Critical, Service: "web"}
	for want, polls := range map[string][][]problem.Problem{
		"down began@2":         {{lost}, {lost}, {down}},
		"host_lost/h1 began@2": {{lost}, {lost}, {lost}, {eased, down}},
	} {
		f := follower{delay: 2 * time.Second, known: map[string]*followed{}}
		var got []string
		for i, poll := range polls {
			f.observe(inspect.Problems{Problems: poll, Down: []string{"web"}}, time.Unix(int64(i), 0))
			for _, c := range f.notice().Changes {
				got = append(got, fmt.Sprintf("%s %s@%d", c.ID, c.State, i))
			}
			f.delivered()
		}
		if strings.Join(got, ", ") != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
