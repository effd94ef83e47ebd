package replay

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/musterhq/muster/core/archive"
	"github.com/musterhq/muster/core/archive/replay/replaytest"
	"github.com/musterhq/muster/core/archive/vault"
	"github.com/musterhq/muster/internal/files/agefile"
)

// wantMarkers checks the recorded verifications, oldest first, in the form "ok:2-8 failed:2-14".
func wantMarkers(t *testing.T, h *replaytest.History, want string) {
	t.Helper()
	list, err := h.Vault.Verifications(t.Context())
	var got []string
	for _, v := range list {
		got = append(got, fmt.Sprintf("%s:%d-%d", filepath.Ext(v.Name())[1:], v.BaseIndex, v.LastIndex))
	}
	if err != nil || strings.Join(got, " ") != want {
		t.Errorf("markers = %v, %v; want %s", got, err, want)
	}
}

func TestVerifyReadsEverythingOrOnlyWhatIsNew(t *testing.T) {
	h, _, _ := chains(t, 3)
	verify := func(o VerifyOptions, bases, segments, compared int) {
		t.Helper()
		if r, err := Verify(t.Context(), h.Vault, o); err != nil || r.Bases != bases || r.Segments != segments || r.BasesCompared != compared {
			t.Errorf("Verify(%+v) = %+v, %v", o, r, err)
		}
	}
	verify(VerifyOptions{OnlyNew: true}, 3, 9, 2)
	verify(VerifyOptions{OnlyNew: true}, 1, 3, 0)
	h.Base()
	h.Entry(put("c", ""))
	h.Segment()
	verify(VerifyOptions{OnlyNew: true}, 2, 4, 1)
	verify(VerifyOptions{OnlyNewest: true}, 1, 1, 0)
	verify(VerifyOptions{}, 4, 10, 3)
	wantMarkers(t, h, "ok:2-8 ok:8-14 ok:14-20 ok:14-20 ok:14-20 ok:20-21 ok:20-21 ok:2-8 ok:8-14 ok:14-20 ok:20-21")
}

func TestVerifyNamesEveryDamagedAndMissingObject(t *testing.T) {
	h, bases, segments := chains(t, 5)
	h.Damage(segments[0].Name())
	h.Damage(segments[2].Name())
	h.Damage(bases[2].Name())
	h.Remove(segments[10].Name())
	r, err := Verify(t.Context(), h.Vault, VerifyOptions{})
	wantError(t, err, ErrFailed, "4 problems")
	wantText(t, errors.Join(r.Problems...).Error(), segments[0].Name(), segments[2].Name(), bases[2].Name(), "entries 23 to 24 are missing")
	if len(r.Gaps) != 1 || r.Gaps[0].Cause != archive.Lost {
		t.Errorf("gaps = %+v", r.Gaps)
	}
	wantMarkers(t, h, "ok:8-14 ok:26-32 failed:2-32")
	if _, err := Verify(t.Context(), h.Vault, VerifyOptions{OnlyNew: true}); err != nil {
		t.Errorf("the chain after the damage: %v", err)
	}
}

func TestVerifyComparesTheReplayWithTheNextBase(t *testing.T) {
	h, bases, _ := chains(t, 1)
	bad := h.PutBase(divergedCopy(t, h))
	_, err := Verify(t.Context(), h.Vault, VerifyOptions{})
	wantError(t, err, ErrFailed, bases[0].Name()+" does not lead to "+bad.Name())
	wantMarkers(t, h, "failed:2-8")
}

func TestVerifyReportsAGapWithoutFailing(t *testing.T) {
	h, _, _ := chains(t, 1)
	h.Entry(put("lost", ""), put("lost", ""))
	h.NewTimeline()
	h.Base()
	if r, err := Verify(t.Context(), h.Vault, VerifyOptions{}); err != nil || r.Timelines != 2 || len(r.Gaps) != 1 {
		t.Errorf("Verify = %+v, %v", r, err)
	}
	wantMarkers(t, h, "ok:2-8 ok:9-9")
}

func TestAWrongOrMissingKeyIsNotRecorded(t *testing.T) {
	h, _, _ := chains(t, 2)
	other, _ := replaytest.NewKey(t)
	for want, files := range map[string][]string{"wrong key": {other}, "no key was given": nil} {
		v := h.Vault.WithKeys(agefile.Keys{IdentityFiles: files})
		_, err := Verify(t.Context(), v, VerifyOptions{})
		wantError(t, err, vault.ErrKey, want)
		_, err = Restore(t.Context(), v, newest, Options{})
		wantError(t, err, vault.ErrKey, want)
	}
	wantMarkers(t, h, "")
}

// lock replaces objects with one that is encrypted for another key.
func lock(t *testing.T, h *replaytest.History, names ...string) {
	foreign := replaytest.New(t)
	content, err := os.ReadFile(filepath.Join(foreign.Dir, foreign.Segment().Name()))
	for _, name := range names {
		err = errors.Join(err, os.WriteFile(filepath.Join(h.Dir, name), content, 0o600))
	}
	if err != nil {
		t.Fatal(err)
	}
}

func TestALockedObjectIsAFailureUnlessTheRecipientsChanged(t *testing.T) {
	for name, c := range map[string]struct {
		bases, segments []int
		want            error
	}{
		"one segment":   {nil, []int{1}, ErrFailed},
		"one base":      {[]int{1}, nil, ErrFailed},
		"an older key":  {[]int{0}, []int{0}, vault.ErrKey},
		"a key between": {[]int{1}, []int{2, 3}, vault.ErrKey},
		"a newer key":   {[]int{1}, []int{2, 3, 4, 5}, vault.ErrKey},
	} {
		t.Run(name, func(t *testing.T) {
			h, bases, segments := chains(t, 2)
			var names []string
			for _, i := range c.bases {
				names = append(names, bases[i].Name())
			}
			for _, i := range c.segments {
				names = append(names, segments[i].Name())
			}
			lock(t, h, names...)
			_, err := Verify(t.Context(), h.Vault, VerifyOptions{})
			wantError(t, err, c.want)
			if errors.Is(c.want, ErrFailed) {
				wantText(t, err.Error(), "may be damaged", names[0])
			} else {
				wantMarkers(t, h, "")
			}
		})
	}
}

func TestVerifyToleratesReadOnlyStorage(t *testing.T) {
	h, _, _ := chains(t, 1)
	v := hook(t, h, hookedStore{put: func(string) error { return fs.ErrPermission }})
	if r, err := Verify(t.Context(), v, VerifyOptions{}); err != nil || !errors.Is(r.MarkErr, fs.ErrPermission) {
		t.Errorf("Verify = %+v, %v", r, err)
	}
}

func TestAPruneDuringAVerificationIsNoDamage(t *testing.T) {
	h, _, _ := chains(t, 2)
	var once sync.Once
	v := hook(t, h, hookedStore{get: func(name string) (err error) {
		if name != archive.ManifestName {
			once.Do(func() {
				var c *archive.Catalog
				if c, err = h.Vault.Catalog(t.Context()); err == nil {
					_, err = h.Vault.Prune(t.Context(), c.Prune(h.Timeline, h.Now))
				}
			})
		}
		return err
	}})
	if _, err := Verify(t.Context(), v, VerifyOptions{}); err != nil {
		t.Error(err)
	}
	wantMarkers(t, h, "ok:8-14")
}

func TestTheLossOfAnyVerifiedBaseIsNoticed(t *testing.T) {
	h, bases, _ := chains(t, 3)
	if _, err := Verify(t.Context(), h.Vault, VerifyOptions{}); err != nil {
		t.Fatal(err)
	}
	h.Remove(bases[1].Name())
	_, err := Verify(t.Context(), h.Vault, VerifyOptions{})
	wantError(t, err, ErrFailed, fmt.Sprintf("base/%020d-* is missing", bases[1].Index))
	if got, _, err := outline(t, h, revision(7), revision(9)); got != "7 8 9" || err != nil {
		t.Errorf("the log from the older base: got %q, %v", got, err)
	}
	h.Remove(bases[0].Name())
	got, _, err := outline(t, h, newest, revision(15))
	wantError(t, err, archive.ErrMissing)
	if got != "changes changes 14 15" {
		t.Errorf("the log without the first bases: got %q", got)
	}
}

// pruneAt returns a vault that prunes all but the last chain once the named object is requested.
func pruneAt(t *testing.T, h *replaytest.History, object string) *vault.Vault {
	return hook(t, h, hookedStore{get: func(name string) error {
		if name != object {
			return nil
		}
		c, err := h.Vault.Catalog(t.Context())
		if err == nil {
			_, err = h.Vault.Prune(t.Context(), c.Prune(h.Timeline, h.Now))
		}
		return err
	}})
}

func TestAPruneDuringARestoreIsNoDamage(t *testing.T) {
	h, _, segments := chains(t, 1)
	v := pruneAt(t, h, segments[1].Name())
	var once sync.Once
	res, err := Restore(t.Context(), v, newest, Options{Progress: func(p Progress) {
		once.Do(func() { // the first report follows the listing
			h.Base()
			h.Entry(put("c", ""))
			h.Segment()
		})
		if p.Note != "" {
			t.Error(p.Note)
		}
	}})
	if err != nil || res.View.KV.Rev() != 8 {
		t.Errorf("Restore = %+v, %v", res, err)
	}
}

func TestAPruneDuringALogIsNoDamage(t *testing.T) {
	h, _, _ := chains(t, 1)
	h.Entry(put("lost", ""))
	h.Segment()
	h.Entry(put("lost", ""))
	h.NewTimeline()
	expiring := h.Base()
	h.Entry(put("c", ""))
	h.Segment()
	h.Base()
	h.Entry(put("d", ""))
	h.Segment()
	h.Vault = pruneAt(t, h, expiring.Name())
	// The first timeline keeps its last chain, so the second listing has a longer gap after it.
	if got, breaks, err := outline(t, h, newest, newest); got != "2 3 4 5 6 7 8 gap changes gap 11" || err != nil {
		t.Errorf("got %q, %v, with the breaks:\n%s", got, err, breaks)
	}
}
