package e2e

import (
	"fmt"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/testutil/paste"
)

func TestDoctorAdvisesAVolumeThatHasRoomForHistory(t *testing.T) {
	t.Parallel()
	v, m := newVolume(t, "384m"), newMember(t, "m0", "--auto-compaction-retention=auto")
	m.Dir = filepath.Join(v.Dir, "data")
	m.Start(t)
	sh := paste.NewShell(t, muster)
	sh.Env = []string{"MUSTERCTL_ENDPOINTS=" + m.Client}

	// This volume allows a store of 16 MiB.
	cl := connect(t, m.Client)
	for i := range 13 {
		if _, err := cl.Put(within(t, waitTimeout), fmt.Sprint(i), strings.Repeat("x", 1<<20)); err != nil {
			t.Fatal(err)
		}
	}
	report := awaitPrinted(t, sh, "muster ctl doctor --services && echo succeeded", "Enlarge the volume")
	wantText(t, report, "succeeded")

	v.mount(t, "size="+regexp.MustCompile(`at least (\d+) GiB`).FindStringSubmatch(report)[1]+"g")
	eventually(t, "the advice ends", func() bool { return !strings.Contains(sh.Run(t, "muster ctl doctor"), "volume") })
}
