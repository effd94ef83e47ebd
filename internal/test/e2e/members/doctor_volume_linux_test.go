package members

import (
	"fmt"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/paste"
	"github.com/musterhq/muster/internal/testutil/slot"
)

func TestDoctorAdvisesAVolumeThatHasRoomForHistory(t *testing.T) {
	slot.Parallel(t)
	v, m := harness.NewVolume(t, "384m"), harness.NewMember(t, "m0", "--auto-compaction-retention=auto")
	m.Dir = filepath.Join(v.Dir, "data")
	m.Start(t)
	sh := paste.NewShell(t, harness.Muster)
	sh.Env = []string{"MUSTERCTL_ENDPOINTS=" + m.Client}

	// This volume allows a store of 16 MiB.
	cl := harness.Connect(t, m.Client)
	for i := range 13 {
		_, err := cl.Put(harness.Within(t, harness.WaitTimeout), fmt.Sprint(i), strings.Repeat("x", 1<<20))
		if err != nil {
			t.Fatal(err)
		}
	}
	report := harness.AwaitPrinted(t, sh, "muster ctl doctor --services && echo succeeded", "Enlarge the volume")
	harness.WantText(t, report, "succeeded")

	v.Mount(t, "size="+regexp.MustCompile(`at least (\d+) GiB`).FindStringSubmatch(report)[1]+"g")
	harness.Eventually(t, "the advice ends", func() bool {
		return !strings.Contains(sh.Run(t, "muster ctl doctor"), "volume")
	})
}
