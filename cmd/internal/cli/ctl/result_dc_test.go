package ctl

import (
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/registry/linkstate"
)

func TestALinkWithAProblemIsNeverListedAsCurrent(t *testing.T) {
	now := time.Now()
	for want, cursor := range map[string]linkstate.Cursor{
		"current, revision 0, 0 instances, ":                                   {Heard: now.Add(time.Second - linkstate.StaleAfter)},
		"not copied yet, revision 0, 0 instances, refused":                     {Error: "refused"},
		"unheard for 45s, revision 0, 0 instances as last known, cut":          {Heard: now.Add(-linkstate.StaleAfter), Error: "cut"},
		"stuck, revision 0, 0 instances, cut; expired":                         {Heard: now, Error: "cut", Warnings: []string{"expired"}},
		"partial, revision 0, 0 instances, too big; 1 more":                    {Heard: now, Skipped: 2, SkipReasons: []string{"too big"}},
		"holding, revision 0, 1 instance, the source cluster was restored or ": {Heard: now, Replaced: now, Outdated: 1, Count: 1},
	} {
		line := newLinksResult([]linkstate.Copy{{DC: "eu", Cursor: cursor}}, now).Links[0]
		if got := strings.Join(line.cells[1:], ", "); !strings.HasPrefix(got, want) {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
