package server

import (
	"fmt"
	"io"
	"os"
	"slices"
	"strings"

	"github.com/musterhq/muster/cmd/internal/member"
	"github.com/musterhq/muster/cmd/internal/support/terminal"
	"github.com/musterhq/muster/core/server"
)

// A greeting tells a person at a terminal where the member is, and what to try next.
type greeting struct {
	wanted bool
	// trial means that the member is alone and only this machine can use it. Other members keep their
	// whole log, because a container's terminal may be its only record.
	trial bool
	quiet bool // the log was reduced to warnings
}

// planGreeting decides how to greet, and reduces the log of a trial so that the greeting stands out.
func planGreeting(cfg *server.Config, flags *server.Flags) (g greeting) {
	wantsJSON := flags.Given("log-format") && cfg.LogFormat == "json"
	g.wanted = terminal.Is(os.Stdout) && !wantsJSON && !AsEtcd(os.Args[0])

	alone := len(cfg.Join) == 0 && !cfg.Sought() && !strings.Contains(cfg.InitialCluster, ",")
	notPlain := func(url string) bool { return !strings.HasPrefix(url, "http://") }
	g.trial = alone && len(cfg.Exposed()) == 0 && !slices.ContainsFunc(cfg.ListenClientURLs, notPlain)

	logChosen := slices.ContainsFunc([]string{"log-level", "log-format", "log-outputs"}, flags.Given)
	g.quiet = g.wanted && g.trial && terminal.Is(os.Stderr) && !logChosen
	if g.quiet {
		cfg.LogLevel, cfg.LogFormat = "warn", "console"
	}
	return g
}

// print prints the greeting of a member that has become ready.
func (g greeting) print(w io.Writer, cfg *server.Config, s *server.Server, parts *member.Parts) {
	if !g.wanted {
		return
	}

	// Test harnesses that start a member on a terminal wait for these words of the log.
	fmt.Fprintf(w, "\nMuster is ready to serve client requests, as the member %q.\n\n", cfg.Name)
	for _, row := range [][2]string{
		{"Clients", strings.Join(s.ClientURLs(), ", ")},
		{"Console", parts.ConsoleURL(s.HTTPURLs())},
		{"DNS", parts.DNSAddress()},
		{"Data", s.DataDir()},
	} {
		if row[1] != "" {
			fmt.Fprintf(w, "  %-8s %s\n", row[0], row[1])
		}
	}
	if founded, _ := s.Founded(); founded {
		return // printNextSteps follows
	}

	// The command names the member, because ctl may otherwise use the profile of another cluster.
	ctl := terminal.Self() + " ctl --endpoints"
	if g.trial {
		fmt.Fprintf(w, "\nIn another terminal, try:\n  %s %s put greeting hello\n", ctl, s.ClientURLs()[0])
	} else {
		url := slices.Concat(cfg.AdvertiseClientURLs, s.ClientURLs())[0]
		fmt.Fprintf(w, "\nAs an administrator, check the cluster:\n  %s %s doctor\n", ctl, url)
	}

	fmt.Fprint(w, "\nCtrl-C stops the member.")
	if g.quiet {
		fmt.Fprint(w, " It logs only warnings; --log-level=info shows more.")
	}
	fmt.Fprintln(w)
}
