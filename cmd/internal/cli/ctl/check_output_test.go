package ctl

import (
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/diagnosis/phrase"
	"github.com/musterhq/muster/internal/diagnosis/problem"
)

func TestNoticeLeavesOutAnErrorPageOnlyInInteractiveUse(t *testing.T) {
	const line = "critical: web is down. The instance a fails its check: http: 503 from http://h/"
	cause := phrase.New("cause.instance_critical_output", "instance", "a", "output", "http: 503 from http://h/: <html>")
	n := notice{Text: line + ": <html>", Changes: []problemChange{{"began", problem.Problem{Cause: cause}}}}
	for interactive, want := range map[bool]string{true: line + "\n", false: n.Text + "\n"} {
		var out strings.Builder
		n.simple(&text{w: &out, interactive: interactive})
		if out.String() != want {
			t.Errorf("interactive=%t: got %q, want %q", interactive, out.String(), want)
		}
	}
}
