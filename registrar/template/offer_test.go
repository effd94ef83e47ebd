//go:build unix

package template

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/authpb"

	"github.com/musterhq/muster/internal/client/rollout"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/internal/testutil/must"
)

const readA = `{{config "a"}}`

// withSetting stores "old" in the key "a". The file's check fails for "invalid", and its command,
// which logs what it loads, for "harmful".
func withSetting(t *testing.T, contents string, test func(*rig)) {
	inBubble(t, contents, func(r *rig) {
		r.file.Check = Command{"sh", "-c", `! grep invalid "$0"`, pathMark}
		r.file.Command = Command{"sh", "-c", `echo "$(cat "$0")" >> "$0.log"; ! grep harmful "$0"`, pathMark}
		r.put("a", "old")
		test(r)
	})
}

// expectLoads checks the contents for which the command has run since the last call.
func (r *rig) expectLoads(want string) {
	r.Helper()
	log, _ := os.ReadFile(r.file.Dest + ".log")
	os.Remove(r.file.Dest + ".log")
	if got := strings.Join(strings.Fields(string(log)), " "); got != want {
		r.Fatalf("the command loaded %q, want %q", got, want)
	}
}

// publish starts a rollout. The returned function waits for it, and requires an error that contains
// its argument, or success if that is empty.
func (r *rig) publish(key, value string) func(failure string) {
	done := make(chan error, 1)
	go func() {
		ctx, cancel := context.WithTimeout(r.Context(), 5*time.Minute)
		defer cancel()
		_, err := rollout.Publish(ctx, r.client, key, []byte(value), rollout.Options{Pause: 30 * time.Second})
		done <- err
	}()

	return func(failure string) {
		r.Helper()
		if err := <-done; (err == nil) != (failure == "") || !strings.Contains(fmt.Sprint(err), failure) {
			r.Fatalf("publishing %q: got the error %v, want %q", value, err, failure)
		}
	}
}

// expectReport checks whether the only reader of "a" uses the stored value, and its error.
func (r *rig) expectReport(current bool, failure string) {
	r.Helper()
	s := must.Get(rollout.Read(r.Context(), r.client, "a"))
	if len(s.Readers) != 1 {
		r.Fatalf("got the readers %v, want one", s.Readers)
	}
	got := s.Readers[0].Report
	if (got.Using == s.Stored.Revision) != current || (got.Error == "") != (failure == "") ||
		!strings.Contains(got.Error, failure) {
		r.Fatalf("got %+v at revision %d, want current %v and the error %q", got, s.Stored.Revision, current, failure)
	}
}

func TestRenderingCheckAndCommandJudgeAnOffer(t *testing.T) {
	const contents = `{{$a := config "a"}}{{if eq $a "x"}}{{parseInt $a}}{{else if eq $a "y"}}{{key "none"}}{{end}}` +
		`{{trimSpace $a}}`
	for _, c := range []struct{ value, failure, file, loads string }{
		{"new", "", "new", "old new"},
		{"old ", "", "old", "old"},
		{"", "would blank the output file", "old", "old"},
		{"x", "parseInt", "old", "old"},
		{"y", `"none" does not exist`, "old", "old"},
		{"invalid", "was not installed: sh: exit status 1: [value]", "old", "old"},
		{"harmful", "command failed: sh: exit status 1: [value]", "old", "old harmful old"},
	} {
		t.Run(c.value, func(t *testing.T) {
			withSetting(t, contents, func(r *rig) {
				r.file.Wait.Min = time.Hour
				r.start()
				r.expect("old", "current")

				r.publish("a", c.value)(c.failure)
				r.expect(c.file, "current")
				r.expectReport(true, "")
				if state := string(must.Get(os.ReadFile(r.statePath()))); strings.Contains(state, "committed") {
					r.Errorf("the saved file outlives the offer: %s", state)
				}

				r.start()
				r.expect(c.file, "current")
				r.expectLoads(c.loads)
			})
		})
	}
}

func TestEventsDuringAnOffer(t *testing.T) {
	abort := func(r *rig) { must.Get(rollout.Abort(r.Context(), r.client, "a", rollout.Options{})) }
	set := func(r *rig, files ...File) { must.Get(0, r.renderer.Load().Set(r.Context(), files)) }
	superseded := rollout.ErrSuperseded.Error()

	for name, c := range map[string]struct {
		event                        func(*rig)
		failure, file, status, loads string
	}{
		"reload":     {func(r *rig) { set(r, r.file) }, "", "new1[]", "current", ""},
		"put":        {func(r *rig) { r.put("a", "put") }, superseded, "put1[]", "current", "put1[]"},
		"bad put":    {func(r *rig) { r.put("a", "invalid") }, superseded, "old1[]", "failed", "old1[]"},
		"other put":  {func(r *rig) { r.put("b", "2") }, "", "new2[]", "current", "new2[]"},
		"late error": {func(r *rig) { r.put("b", "invalid") }, "its check", "old1[]", "failed", "old1[]"},
		"two offers": {func(r *rig) { r.publish("b", "2")("another key") }, "", "new1[]", "current", ""},
		"stop": {func(r *rig) {
			r.stop()
			r.expectLoads("old1[]")
			r.start()
		}, "stopped or lost contact", "old1[]", "current", ""},
		"removal": {func(r *rig) {
			set(r)
			r.expectLoads("old1[]")
			set(r, r.file)
		}, "stopped or lost contact", "old1[]", "current", ""},
		"new instance and abort": {func(r *rig) {
			r.register("web1", 0, up)
			r.expect("new1[web1]", "current")
			abort(r)
		}, " ", "old1[web1]", "current", "new1[web1] old1[web1]"},
	} {
		t.Run(name, func(t *testing.T) {
			withSetting(t, readA+`{{config "b"}}`+listWeb, func(r *rig) {
				r.put("b", "1")
				r.start()
				r.expect("old1[]", "current")
				wait := r.publish("a", "new")
				r.expect("new1[]", "current")
				r.expectLoads("old1[] new1[]")

				c.event(r)
				wait(c.failure)
				r.expect(c.file, c.status)
				r.expectLoads(c.loads)
			})
		})
	}
}

func TestAFileThatIsCutOffKeepsItsOffer(t *testing.T) {
	withSetting(t, readA, func(r *rig) {
		r.reader = r.member.Client(r.T)
		r.openCatalog()
		r.start()
		r.expect("old", "current")
		wait := r.publish("a", "new")
		r.expect("new", "current")
		if mode := must.Get(os.Stat(r.statePath())).Mode(); mode != 0o600 {
			r.Errorf("the saved file has the mode %v", mode)
		}

		r.reader.Close()
		wait("stopped or lost contact")
		<-time.After(recheck)
		r.expect("new", "waiting")
		r.start()
		r.expect("old", "waiting")
		r.expectLoads("old new old")
	})
}

func TestACrashAtAnyStepOfAnOfferIsUndoneWithoutTheCluster(t *testing.T) {
	const saved = `,"committed":{"data":"b2xk"}`
	for step, c := range map[string]struct{ file, state, loads string }{
		"saved":               {"old", "false" + saved, ""},
		"checked or restored": {"old", "true" + saved, "old"},
		"half overwritten":    {"nld", "true" + saved, "old"},
		"installed":           {"new", "true" + saved, "old"},
		"loaded":              {"new", "false" + saved, "old"},
		"copy deleted":        {"old", "true", "old"},
	} {
		t.Run(step, func(t *testing.T) {
			withSetting(t, readA, func(r *rig) {
				r.write(r.file.Dest, c.file)
				state := loadState(r.dir, r.file.Dest, nil).file.Path
				r.write(state, `{"version":1,"rendered":true,"reload_due":`+c.state+`}`)
				r.file.Check = Command{"false", pathMark}
				r.client.Close()
				r.openCatalog()

				r.start()
				r.expect("old", "waiting")
				r.expectLoads(c.loads)
				if mode := must.Get(os.Stat(r.file.Dest)).Mode(); mode != 0o600 {
					r.Errorf("the mode became %v", mode)
				}
			})
		})
	}
}

func TestAnOfferIsRefusedIfTheFileCannotBeSaved(t *testing.T) {
	withSetting(t, readA, func(r *rig) {
		r.start()
		r.expect("old", "current")
		path := r.statePath()
		must.Get(0, errors.Join(os.Remove(path), os.Mkdir(path, 0o700)))

		r.publish("a", "new")("cannot save")
		r.expectLoads("old")
	})
}

func TestAFailingStoredValueIsReportedAndAnOfferRepairsIt(t *testing.T) {
	withSetting(t, readA, func(r *rig) {
		r.put("a", "invalid")
		r.start()
		r.expect("", "failed")
		r.expectReport(false, "its check")

		r.publish("a", "harmful")("command failed")
		if _, err := os.Stat(r.file.Dest); !errors.Is(err, fs.ErrNotExist) {
			r.Fatalf("the refused first file was not removed: %v", err)
		}
		r.publish("a", "new")("")
		r.expect("new", "current")

		r.put("a", "harmful")
		r.expect("new", "failed: the new output was rejected")
		r.expectReport(false, "command failed")
		r.publish("a", "newer")("")
		r.expect("newer", "current")
		r.expectReport(true, "")
	})
}

func TestOnlyARunningTemplateWithConfigIsAReader(t *testing.T) {
	withSetting(t, `{{if keyExists "on"}}{{config "a"}}{{else}}{{key "a"}}{{end}}`, func(r *rig) {
		must.Get(0, Validate([]File{{Contents: readA, Dest: filepath.Join(r.dir, "validated")}}))
		r.start()
		r.expect("old", "current")
		r.publish("a", "new")(rollout.ErrNoReaders.Error())

		r.put("on", "")
		r.expect("old", "current")
		r.expectReport(true, "")

		must.Get(r.client.Delete(r.Context(), "on"))
		r.expect("old", "current")
		r.publish("a", "new")(rollout.ErrNoReaders.Error())
	})
}

func TestASettingFollowsItsKeyWithoutRightsToOffers(t *testing.T) {
	withSetting(t, readA, func(r *rig) {
		r.client = r.member.EnableAuth(r.T, "agent")
		membertest.Grant(r.T, r.client, "agent", authpb.Permission_READ, registry.Prefix, "a")
		r.reader = r.member.Login(r.T, "agent")
		r.openCatalog()
		r.start()
		r.expect("old", "current")
		r.put("a", "new")
		r.expect("new", "current")
	})
}

func TestAReturnIsReportedOnlyAfterItsCommandHasSucceeded(t *testing.T) {
	withSetting(t, readA, func(r *rig) {
		down := filepath.Join(r.dir, "down")
		r.file.Command = Command{"test", "!", "-e", down}
		r.start()
		r.expect("old", "current")

		r.write(down, "")
		result, err := rollout.Publish(r.Context(), r.client, "a", []byte("new"), rollout.Options{})
		if err == nil || len(result.Unconfirmed) != 1 {
			r.Errorf("got %+v and the error %v, want a failure with an unconfirmed reader", result, err)
		}
		r.expect("old", "failed")
		r.expectReport(false, "command failed")

		must.Get(0, os.Remove(down))
		<-time.After(recheck)
		r.expect("old", "current")
		r.expectReport(true, "")
	})
}

// This test takes real time, because a bubble's clock stands still while a command runs.
func TestAStoppingWorkerWaitsForTheCommandOfARestoredFile(t *testing.T) {
	t.Parallel()
	dir, logger := t.TempDir(), slog.New(slog.DiscardHandler)
	w := &worker{cfg: &Config{Logger: logger}, settings: &settings{restored: true}}
	w.Dest, w.Timeout = filepath.Join(dir, "out"), time.Minute
	w.Command = Command{"sleep", fmt.Sprint(2*reloadGrace.Seconds() + 1)}
	w.state = loadState(dir, w.Dest, logger)
	w.markReloadDue()

	w.retire(t.Context())
	if w.state.ReloadDue {
		t.Error("the command was killed before its timeout")
	}
}

func TestAReportStatesTheTemplatesLongestWait(t *testing.T) {
	withSetting(t, readA, func(r *rig) {
		r.file.Wait.Min = time.Minute
		r.start()
		r.expect("old", "current")
		if s := must.Get(rollout.Read(r.Context(), r.client, "a")); len(s.Readers) != 1 || s.Readers[0].Wait != 240 {
			r.Errorf("got the readers %#v, want one that waits for 240 s", s.Readers)
		}
	})
}
