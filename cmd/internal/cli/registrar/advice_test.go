package registrar

import (
	"log/slog"
	"strings"
	"testing"
)

func TestOnlyACommandWithAnUncheckedTCPPortGetsAWarning(t *testing.T) {
	for _, c := range []struct {
		flags   runFlags
		command []string
		want    string
	}{
		{runFlags{ports: []string{"http=80"}}, []string{"web"}, "add --check tcp,"},
		{runFlags{ports: []string{"http=80", "dns=53/udp"}}, []string{"web"}, "add --check tcp,"},
		{runFlags{ports: []string{"http=80", "admin=81"}}, []string{"web"}, "add --check tcp:NAME"},
		{runFlags{ports: []string{"80"}, checks: []string{"ttl:5s"}}, []string{"web"}, ""},
		{runFlags{ports: []string{"53/udp"}}, []string{"dns"}, ""},
		{runFlags{worker: true}, []string{"job"}, ""},
		{runFlags{ports: []string{"80"}}, nil, ""},
	} {
		var log strings.Builder
		var err error
		s := service{command: c.command, logger: slog.New(slog.NewTextHandler(&log, nil))}
		c.flags.name = "web"
		if s.cfg.Config, err = c.flags.config(); err != nil {
			t.Fatal(err)
		}

		s.warnIfUnchecked()
		if got := log.String(); (got == "") != (c.want == "") || !strings.Contains(got, c.want) {
			t.Errorf("%q, %q, %q: got %q, want %q", c.flags.ports, c.flags.checks, c.command, got, c.want)
		}
	}
}

func TestOnlyAServerThatExitsCleanlyAtOnceIsSaidToDaemonize(t *testing.T) {
	t.Parallel()
	s := startServer(t)
	for flags, want := range map[string]bool{
		"--port 80 -- true": true, "--port 80 -- false": false, "--worker -- true": false,
	} {
		p := launch(t, "registrar", strings.Fields("run --name web --node h1 --endpoints "+s.client+" "+flags)...)
		p.end(t)
		if got := p.printed("daemonizes"); got != want {
			t.Errorf("%s: warned: %t, want %t", flags, got, want)
		}
	}
}
