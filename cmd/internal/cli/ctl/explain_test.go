package ctl

import (
	"strings"
	"testing"

	"github.com/musterhq/muster/cmd/internal/inspect/explain"
	"github.com/musterhq/muster/cmd/internal/inspect/valuediff"
	"github.com/musterhq/muster/internal/diagnosis/phrase"
)

func TestTimelineDoesNotRepeatValuesAboveALongDiff(t *testing.T) {
	for old, repeated := range map[string]bool{"mode: safe": true, "port: 1\nmode: safe\n": false} {
		now := strings.Replace(old, "safe", "fast", 1)
		var e explanation
		e.Events = []explain.Event{{Phrase: phrase.New("key.overwritten", "old", old, "value", now), Diff: valuediff.Of([]byte(old), []byte(now)).Lines}}
		var out strings.Builder
		e.simple(newText(&out, false))
		if got := out.String(); strings.Contains(got, "became") != repeated || !strings.Contains(got, "The key was overwritten") || !strings.Contains(got, "mode: fast") {
			t.Errorf("%q: got %s", old, got)
		}
	}
}
