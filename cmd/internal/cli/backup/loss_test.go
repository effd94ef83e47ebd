package backup_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/core/archive"
	"github.com/musterhq/muster/core/archive/replay"
	"github.com/musterhq/muster/core/archive/replay/replaytest"
	"github.com/musterhq/muster/internal/identity/historyid"
	"github.com/musterhq/muster/internal/testutil/must"
)

// twoTimelines returns an archive, the name of its older timeline, and the newer one's objects.
func twoTimelines(t *testing.T) (h *replaytest.History, old string, base archive.Base, segment archive.Segment) {
	h = smallHistory(t)
	old, h.Now = h.Timeline, h.Now.Add(time.Minute)
	h.NewTimeline()
	h.Entry(replaytest.Put("d", ""))
	base = h.Base()
	h.Entry(replaytest.Put("e", ""))
	return h, old, base, h.Segment()
}

// wantRun runs a command, and checks whether it fails and what it prints.
func wantRun(t *testing.T, h *replaytest.History, command string, fails bool, texts ...string) {
	t.Helper()
	args := strings.Fields(command)
	if args[0] == "restore" {
		args = append(args, "--snapshot", filepath.Join(t.TempDir(), "s.db"))
	}
	out, err := read(t, h, args...)
	if err != nil {
		out += err.Error()
	}
	if (err != nil) != fails {
		t.Errorf("%s: error %v after:\n%s", command, err, out)
	}
	wantText(t, out, texts...)
}

func TestANewestTimelineWithoutABaseIsNamed(t *testing.T) {
	h, _, base, _ := twoTimelines(t)
	h.Remove(base.Name())
	wantRun(t, h, "verify", true, h.Timeline, "has no base")
	wantRun(t, h, "log", true, "put c", "changes are omitted")
	wantRun(t, h, "status", false, "Warning: timeline "+h.Timeline, "Never verified: run")
}

func TestOnlyTheLossOfANewerTimelineIsAProblem(t *testing.T) {
	h, old, _, _ := twoTimelines(t)
	wantRun(t, h, "verify", false)
	aside := filepath.Join(t.TempDir(), "aside")
	check(t, os.Rename(filepath.Join(h.Dir, old), aside))
	for _, command := range []string{"status", "verify", "restore", "log"} {
		wantRun(t, h, command, false)
	}
	check(t, os.Rename(aside, filepath.Join(h.Dir, old)))
	check(t, os.RemoveAll(filepath.Join(h.Dir, h.Timeline)))
	for _, command := range []string{"status", "verify", "restore", "log"} {
		wantRun(t, h, command, true, h.Timeline+" is missing")
		wantRun(t, h, command+" --timeline "+old, false)
	}
	wantRun(t, h, "restore --at 4", false)
}

func TestASuccessDoesNotHideAnotherTimelinesFailure(t *testing.T) {
	h, old, _, segment := twoTimelines(t)
	h.Damage(segment.Name())
	wantRun(t, h, "verify", true)
	wantRun(t, h, "verify --timeline "+old, false)
	wantRun(t, h, "status --timeline "+old, false)
	wantRun(t, h, "status", true, "FAILED", segment.Name())
	wantRun(t, h, "status -w json", true, `"unknown_objects":0,"last_verification":{"time"`, `"ok":false,"reason"`)
}

func TestReadingWarnsOfRenamedObjectsAndALostManifest(t *testing.T) {
	h, _, _, segment := twoTimelines(t)
	path, manifest := filepath.Join(h.Dir, segment.Name()), filepath.Join(h.Dir, archive.ManifestName)
	check(t, os.Rename(path, path+".1"))
	check(t, os.Truncate(manifest, 0))
	wantRun(t, h, "restore", false, "archive.json is damaged")
	check(t, os.Remove(manifest))
	for _, command := range []string{"status", "verify", "restore", "log"} {
		wantRun(t, h, command, false, segment.Name()+".1", "archive.json is missing")
	}
}

func TestStatusNamesAFailureUntilItsChainIsVerified(t *testing.T) {
	h, _, _, segment := twoTimelines(t)
	h.Damage(segment.Name())
	wantRun(t, h, "verify", true)
	h.Base()
	must.Get(replay.Verify(t.Context(), h.Vault, replay.VerifyOptions{OnlyNewest: true}))
	wantRun(t, h, "status", false, "covered only newer backups", segment.Name())
	h.Damage(segment.Name()) // this restores the byte
	wantRun(t, h, "verify", false)
	if out := must.Get(read(t, h, "status")); strings.Contains(out, "FAILED") {
		t.Errorf("after the repair:\n%s", out)
	}
}

func TestADrillInTheSameArchiveIsNamed(t *testing.T) {
	h := smallHistory(t)
	production := h.Timeline
	h.Entry(replaytest.Put("d", ""))
	drill := archive.TimelineName(h.Now.Add(time.Second), historyid.ID{Lineage: 1, History: 2}, 0)
	h.Timeline = drill
	h.Base()
	wantRun(t, h, "restore", false, "chose timeline "+drill, "use --timeline "+production)
	if out := must.Get(read(t, h, "status")); strings.Contains(out, "overlap") {
		t.Errorf("while production is idle:\n%s", out)
	}
	h.Timeline = production
	h.Entry(replaytest.Put("e", ""))
	h.Segment()
	wantRun(t, h, "status", false, production+" and "+drill+" overlap")
	wantRun(t, h, "restore", true, "choose --timeline "+production, "; or --timeline "+drill)
}

func TestALinkInPlaceOfATimelineIsNamed(t *testing.T) {
	h, _, _, _ := twoTimelines(t)
	folder, moved := filepath.Join(h.Dir, h.Timeline), filepath.Join(t.TempDir(), "moved")
	check(t, os.Rename(folder, moved))
	if err := os.Symlink(moved, folder); err != nil {
		t.Skip(err)
	}
	for range 2 { // the second time, the link dangles
		for _, command := range []string{"status", "verify", "restore", "log"} {
			wantRun(t, h, command, false, h.Timeline+`", which is a symbolic link`)
		}
		check(t, os.RemoveAll(moved))
	}
}
