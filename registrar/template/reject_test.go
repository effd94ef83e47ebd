//go:build unix

package template

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/sdk"
)

const rejected = "failed: the new output was rejected"

// withProgram starts a file without a check. Its command logs what it loads, and fails for content
// with "bad" in it, or while the file "out.down" exists.
func withProgram(t *testing.T, test func(r *rig, down string)) {
	inBubble(t, `{{key "a"}}`, func(r *rig) {
		const load = `echo "$(cat "$0")" >> "$0.log"; test ! -e "$0.down" && ! grep bad "$0"`
		r.file.Command = Command{"sh", "-c", load, pathMark}
		r.put("a", "old")
		r.start()
		r.expect("old", "current")
		r.expectLoads("old")
		test(r, r.file.Dest+".down")
	})
}

func elapse(d time.Duration) {
	<-time.After(d)
	synctest.Wait()
}

func TestRejectedContentIsRetriedAtDoublingIntervals(t *testing.T) {
	withProgram(t, func(r *rig, _ string) {
		r.put("a", "bad-secret")
		elapse(300 * time.Millisecond)
		r.expectLoads("bad-secret old")
		if s := r.renderer.Load().Status()[0]; !strings.HasSuffix(s.Reason, "exit status 1: [value]") {
			r.Errorf("got %+v, want the command's redacted output", s)
		}

		for i, seconds := range []time.Duration{5, 10, 20, 40, 80, 160, 320, 640, 1280, 2560, 3600, 3600} {
			if i == 3 {
				r.start() // a restart keeps the schedule
			}
			elapse(seconds*time.Second - 200*time.Millisecond)
			r.expectLoads("")
			elapse(200 * time.Millisecond)
			r.expectLoads("bad-secret old")
		}
		r.expect("old", rejected)

		r.put("a", "bad2")
		elapse(6 * time.Second)
		r.expectLoads("bad2 old bad2 old")
		r.put("a", "old")
		r.expect("old", "current")
		r.expectLoads("")
	})
}

func TestNewContentStaysOnlyWhileTheAcceptedContentFailsToo(t *testing.T) {
	for value, want := range map[string][2]string{"new": {"new", "current"}, "bad": {"old", rejected}} {
		t.Run(value, func(t *testing.T) {
			withProgram(t, func(r *rig, down string) {
				r.write(down, "")
				r.put("a", value)
				elapse(300 * time.Millisecond)
				r.expectLoads(value + " old")
				r.expect(value, "failed: the output file was installed")
				if mode := must.Get(os.Stat(r.statePath())).Mode(); mode != 0o600 {
					r.Errorf("the saved file has the mode %v", mode)
				}

				r.stop()
				must.Get(0, os.Remove(down))
				r.start()
				r.expect(want[0], want[1])
				if state := string(must.Get(os.ReadFile(r.statePath()))); strings.Contains(state, `"accepted"`) {
					r.Errorf("the saved file outlives the verdict: %s", state)
				}
			})
		})
	}
}

func TestRejectedContentDoesNotReturnWhileTheProgramIsDown(t *testing.T) {
	withProgram(t, func(r *rig, down string) {
		r.put("a", "bad")
		r.expect("old", rejected)
		r.write(down, "")
		for range 10 {
			r.expect("old", rejected)
		}
		r.start()
		r.expect("old", rejected)
	})
}

func TestContentThatFailedOnceTakesEffect(t *testing.T) {
	withProgram(t, func(r *rig, down string) {
		r.file.Command = Command{"sh", "-c", `! rm "$0"`, down}
		r.start()
		r.write(down, "")
		r.put("a", "new")
		r.expect("old", rejected)
		r.expect("new", "current")
	})
}

func TestACrashBeforeTheVerdictIsResolvedWithoutTheCluster(t *testing.T) {
	for step, c := range map[string]struct{ file, successor, want, loads string }{
		"saved":            {"old", "bad", "old", "old"},
		"half overwritten": {"bld", "bad", "old", "old"},
		"bad":              {"bad", "bad", "old", "bad old"},
		"good":             {"new", "new", "new", "new"},
	} {
		t.Run(step, func(t *testing.T) {
			withProgram(t, func(r *rig, _ string) {
				path := r.statePath()
				r.client.Close()
				r.openCatalog()
				r.write(r.file.Dest, c.file)
				r.write(path, fmt.Sprintf(`{"version":1,"rendered":true,"reload_due":true,`+
					`"accepted":{"data":"b2xk","successor":%q}}`, digest([]byte(c.successor))))
				r.start()
				r.expect(c.want, "waiting")
				r.expectLoads(c.loads)
			})
		})
	}
}

// A site has the files cert, key and conf, which show the keys of those names and share a command.
// The command logs all three, and fails if one has "bad" in it or cert and key differ. It also
// fails while the file "down" exists, and once for the file "once". A file's check fails for
// "invalid", and its rendering for "broken".
type site struct {
	*rig
	files []File
}

func withSite(t *testing.T, test func(*site)) {
	inBubble(t, "", func(r *rig) {
		const load = `cd "$0"; echo $(cat cert)/$(cat key)/$(cat conf) >> out.log
			test ! -e down && ! rm once && cmp cert key && ! grep bad cert conf`
		s := &site{rig: r}
		for _, name := range []string{"cert", "key", "conf"} {
			r.put(name, "0")
			s.files = append(s.files, File{
				Contents: fmt.Sprintf(`{{$v := key %q}}{{if eq $v "broken"}}{{parseInt $v}}{{end}}{{$v}}`, name),
				Dest:     filepath.Join(r.dir, name),
				Check:    Command{"sh", "-c", `! grep invalid "$0"`, pathMark},
				Command:  Command{"sh", "-c", load, r.dir},
			})
		}
		s.restart()
		s.expectFiles("0/0/0")
		s.expectLoads("0/0/0")
		test(s)
	})
}

func (s *site) restart() {
	s.stop()
	synctest.Wait() // until the catalog has seen all writes
	s.renderer.Store(must.Get(New(Config{Catalog: s.catalog, Client: s.reader, StateDir: s.dir})))
	must.Get(0, s.renderer.Load().Set(s.Context(), s.files))
}

// rotate writes cert and key in one revision. An empty key is deleted.
func (s *site) rotate(cert, key string) {
	second := sdk.OpPut("key", []byte(key))
	if key == "" {
		second = sdk.OpDelete("key")
	}
	must.Get(s.client.Txn(s.Context(), sdk.Txn{Then: []sdk.Op{sdk.OpPut("cert", []byte(cert)), second}}))
}

func (s *site) expectFiles(want string) {
	s.Helper()
	elapse(time.Second)
	var got []string
	for _, f := range s.files {
		got = append(got, string(must.Get(os.ReadFile(f.Dest))))
	}
	if strings.Join(got, "/") != want {
		s.Fatalf("got %q, want %q; the status is %+v", got, want, s.renderer.Load().Status())
	}
}

func TestFilesOfOneRevisionCauseOneReload(t *testing.T) {
	withSite(t, func(s *site) {
		s.files[1].Wait.Min = time.Hour
		s.restart()
		s.expectFiles("0/0/0")
		for _, v := range []string{"1", "2", "3"} {
			s.rotate(v, v)
			s.expectFiles(v + "/" + v + "/0")
			s.expectLoads(v + "/" + v + "/0")
		}

		s.put("key", "4")
		s.put("conf", "1")
		s.expectFiles("3/3/1") // key still has its own wait
	})
}

func TestAFailingFileStopsOnlyItsOwnChange(t *testing.T) {
	for _, key := range []string{"invalid", "broken", ""} {
		for _, stopped := range []bool{false, true} {
			t.Run(fmt.Sprint(key, stopped), func(t *testing.T) {
				withSite(t, func(s *site) {
					if stopped {
						s.stop()
					}
					s.rotate("1", key)
					if stopped {
						s.restart()
					}
					s.expectFiles("0/0/0")
					got := s.renderer.Load().Status()[0]
					if !strings.Contains(got.Reason, "waits for "+s.files[1].Dest) {
						s.Errorf("got %+v, want the file that it waits for", got)
					}

					s.put("key", "invalid again")
					s.put("conf", "1")
					s.expectFiles("0/0/1")
					s.restart()
					s.expectFiles("0/0/1")
					s.put("key", "1")
					s.expectFiles("1/1/1")
					s.expectLoads("0/0/1 1/1/1")
				})
			})
		}
	}
}

func TestARejectedChangeReturnsTogetherAndOthersProceed(t *testing.T) {
	withSite(t, func(s *site) {
		s.rotate("1", "2")
		s.expectFiles("0/0/0")
		s.expectLoads("1/2/0 0/0/0")
		s.put("conf", "1")
		s.expectFiles("0/0/1")
		s.expectLoads("1/2/1 0/0/1")
		s.put("key", "1")
		s.expectFiles("1/1/1")
		s.expectLoads("1/1/1")
	})
}

func TestFilesThatArriveApartTakeEffectBesideARejectedOne(t *testing.T) {
	withSite(t, func(s *site) {
		s.put("conf", "bad")
		s.put("cert", "1")
		elapse(time.Hour)
		s.expectFiles("0/0/0")
		s.put("key", "1")
		s.expectFiles("1/1/0")
	})
}

func TestAStoppedProgramFindsFilesThatWorkTogether(t *testing.T) {
	for name, c := range map[string]struct {
		rejected, value, want string
		change                func(*site)
	}{
		"the key follows its certificate": {"cert", "1", "1/1/0", func(s *site) { s.put("key", "1") }},
		"a rotation follows a bad value":  {"conf", "bad", "1/1/0", func(s *site) { s.rotate("1", "1") }},
	} {
		t.Run(name, func(t *testing.T) {
			withSite(t, func(s *site) {
				s.put(c.rejected, c.value)
				elapse(time.Hour)
				down := filepath.Join(s.dir, "down")
				s.write(down, "")
				c.change(s)
				s.expectFiles("0/0/0")
				if got := s.renderer.Load().Status()[1]; !strings.Contains(got.Reason, "last accepted content") {
					s.Errorf("got %+v, want a reason that says which content the file has", got)
				}
				s.restart()
				s.expectFiles("0/0/0")

				must.Get(0, os.Remove(down))
				elapse(5 * time.Second)
				s.expectFiles(c.want)
			})
		})
	}
}

func TestAHeldFileGoesInWithTheRepairOfTheRejectedOne(t *testing.T) {
	withSite(t, func(s *site) {
		s.put("cert", "bad")
		elapse(time.Hour)
		s.write(filepath.Join(s.dir, "down"), "")
		s.put("key", "1")
		elapse(10 * time.Minute)
		s.expectFiles("0/0/0")
		s.put("cert", "1")
		s.expectFiles("1/1/0")
	})
}

func TestAStoppedProgramFindsNewInstancesBesideARejectedFile(t *testing.T) {
	withSite(t, func(s *site) {
		s.files[0].Contents, s.files[1].Contents = listWeb, listWeb
		s.register("web1", 0, up)
		s.restart()
		s.put("conf", "bad")
		s.expectFiles("[web1]/[web1]/0")
		s.write(filepath.Join(s.dir, "down"), "")
		s.register("web2", 0, up)
		s.expectFiles("[web1web2]/[web1web2]/0")
	})
}

func TestRejectedChangesAreRetriedTogether(t *testing.T) {
	withSite(t, func(s *site) {
		s.put("cert", "1")
		elapse(time.Hour)
		s.write(filepath.Join(s.dir, "once"), "")
		s.put("key", "1")
		s.expectFiles("0/0/0")
		elapse(firstRetry)
		s.expectFiles("1/1/0")
	})
}

func TestABadChangeDoesNotTakeASimultaneousOneWithIt(t *testing.T) {
	withSite(t, func(s *site) {
		s.stop()
		s.put("conf", "bad")
		s.rotate("1", "1")
		s.restart()
		s.expectFiles("1/1/0")
	})
}

func TestFilesThatListOneServiceChangeTogether(t *testing.T) {
	withSite(t, func(s *site) {
		s.files[0].Contents, s.files[1].Contents = listWeb, listWeb
		s.files[1].Check = Command{"sh", "-c", `! grep web2 "$0"`, pathMark}
		s.register("web1", 0, up)
		s.restart()
		s.expectFiles("[web1]/[web1]/0")
		s.register("web2", 0, up)
		s.expectFiles("[web1]/[web1]/0")
		s.deregister("web2")
		s.register("web3", 0, up)
		s.expectFiles("[web1web3]/[web1web3]/0")
		s.expectLoads("[web1]/[web1]/0 [web1web3]/[web1web3]/0")
	})
}

func TestRejectedContentDoesNotFailAnOfferForAnotherFile(t *testing.T) {
	withSite(t, func(s *site) {
		s.files[2].Contents = `{{config "conf"}}`
		s.restart()
		s.put("cert", "1")
		s.expectFiles("0/0/0")
		s.publish("conf", "1")("")
		s.expectFiles("0/0/1")
		s.publish("conf", "bad")("command failed")
		s.expectFiles("0/0/1")
	})
}
