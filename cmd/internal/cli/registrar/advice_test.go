package registrar

import (
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/testutil/slot"
)

func TestOnlyAServerThatExitsCleanlyAtOnceIsSaidToDaemonize(t *testing.T) {
	slot.Parallel(t)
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
