//go:build unix

package template

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/core/node/restore"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/sdk"
)

func (r *rig) write(path, text string) { must.Get(0, os.WriteFile(path, []byte(text), 0o600)) }

func (r *rig) statePath() string {
	return loadState(r.dir, r.file.Dest, r.renderer.Load().cfg.Logger).file.Path
}

func TestWaitCountsEveryChangeOfAKey(t *testing.T) {
	inBubble(t, `{{len (tree "app")}}`, func(r *rig) {
		r.file.Wait.Min, r.file.Wait.Max = 4*time.Second, 20*time.Second
		r.start()
		r.expect("0", "current")
		for i := range 6 {
			r.put(fmt.Sprint("app/", i), "")
			r.expect("0", "current")
		}
		r.put("app/6", "")
		r.expect("7", "current") // the delay set by Wait.Max has passed
		r.put("app/7", "")
		r.expect("7", "current")
		r.expect("8", "current")
	})
}

func TestAForbiddenKeyStopsNeitherServicesNorOtherFiles(t *testing.T) {
	inBubble(t, `{{keyOrDefault "app/a" "default"}}`+listWeb, func(r *rig) {
		r.client = r.member.EnableAuth(r.T, "agent")
		membertest.Grant(r.T, r.client, "agent", authpb.Permission_READ, registry.Prefix)
		r.reader = r.member.Login(r.T, "agent")
		r.openCatalog()
		r.put("app/a", "1")
		r.register("web1", 0, up)
		r.start()
		other := File{Contents: listWeb, Dest: r.file.Dest + "2"}
		must.Get(0, r.renderer.Load().Set(r.Context(), []File{r.file, other}))
		r.expect("", "failed")
		if s := r.renderer.Load().Status(); !strings.Contains(s[0].Reason, `may not read "app/a"`) || s[1].State != stateCurrent {
			r.Fatal(s)
		}
		membertest.Grant(r.T, r.client, "agent", authpb.Permission_READ, "app/")
		<-time.After(staleRecheck)
		r.expect("1[web1]", "current")

		revoke := &pb.AuthRoleRevokePermissionRequest{Role: "agent", Key: []byte("app/"), RangeEnd: []byte(sdk.PrefixEnd("app/"))}
		must.Get(pb.NewAuthClient(r.client.Conn()).RoleRevokePermission(r.Context(), revoke))
		r.put("app/a", "2")
		r.register("web2", 0, up)
		r.expect("1[web1web2]", `stale: the agent's user may not read "app/a"`)
		membertest.Grant(r.T, r.client, "agent", authpb.Permission_READ, "app/")
		<-time.After(staleRecheck)
		r.expect("2[web1web2]", "current")
	})
}

func TestABrokenSourceAffectsOnlyItsOwnFile(t *testing.T) {
	for name, text := range map[string]string{"empty": "", "blank": "\xef\xbb\xbf\n", "zeros": "\x00\x00", "invalid": "{{"} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, "", func(r *rig) {
				r.file.Source = filepath.Join(r.dir, "in")
				r.write(r.file.Source, listWeb)
				r.start()
				r.expect("[]", "current")
				r.write(r.file.Source, text)
				files := []File{r.file, {Contents: "other", Dest: r.file.Dest + "2"}}
				update := func() {
					r.Helper()
					if skipped, err := r.renderer.Load().Update(r.Context(), files); skipped == nil || err != nil {
						r.Fatal(skipped, err)
					}
				}
				if Validate(files) == nil || ValidateSettings(files) != nil || r.renderer.Load().Set(r.Context(), files) == nil {
					r.Fatal("only ValidateSettings and Update may accept a broken source")
				}
				update()
				r.register("web1", 0, up)
				r.expect("[web1]", "failed: source: ") // rendered from the previous template

				r.stop()
				r.renderer.Store(must.Get(New(Config{Catalog: r.catalog, Client: r.client, StateDir: r.dir})))
				update()
				r.expect("[web1]", "failed: source: ")
				if s := r.renderer.Load().Status()[1]; s.State != stateCurrent {
					r.Error(s)
				}
				<-time.After(time.Minute)
				r.write(r.file.Source, "repaired")
				<-time.After(staleRecheck)
				r.expect("repaired", "current")
			})
		})
	}
}

func TestACommandIsNeverRunForATemplateThatOthersMayWrite(t *testing.T) {
	source := filepath.Join(t.TempDir(), "in")
	must.Get(0, os.WriteFile(source, []byte("x"), 0o600))
	must.Get(0, os.Chmod(source, 0o666))
	for _, f := range []File{{Command: Command{"true"}}, {Check: Command{"cat", pathMark}}} {
		f.Source, f.Dest = source, "out"
		if err := Validate([]File{f}); err == nil || !strings.Contains(err.Error(), "root alone") {
			t.Error(err)
		}
	}
}

func TestADamagedStateIsReplacedAndTheReloadRepeated(t *testing.T) {
	inBubble(t, listWeb, func(r *rig) {
		log := filepath.Join(r.dir, "log")
		r.file.Command = Command{"sh", "-c", `printf . >> "$0"`, log}
		r.register("web1", 0, up)
		r.start()
		r.expect("[web1]", "current")
		path := r.statePath()
		for _, damaged := range []string{"", `{"version":1,"lists":7}`, `{"version":99}`} {
			r.stop()
			r.write(path, damaged)
			r.start()
			r.expect("[web1]", "current")
			if kept := must.Get(os.ReadFile(path + ".damaged")); string(kept) != damaged {
				r.Errorf("set aside %q, want %q", kept, damaged)
			}
		}
		r.start()
		r.expect("[web1]", "current")
		if got := must.Get(os.ReadFile(log)); string(got) != "...." {
			r.Errorf("reloads: %q", got)
		}

		must.Get(0, os.Remove(path))
		must.Get(0, os.Mkdir(path, 0o700))
		r.register("web2", 0, up)
		r.expect("[web1web2]", "failed: the output file was updated, but the template's state could not be saved")
		must.Get(0, os.Remove(path))
		<-time.After(staleRecheck)
		r.expect("[web1web2]", "current")
	})
}

func TestTheStateOfAnEarlierReleaseOpens(t *testing.T) {
	inBubble(t, listBoth, func(r *rig) {
		r.start()
		path := r.statePath()
		r.stop()
		r.write(path, `{"version":1,"rendered":true,"reload_due":false,"rev":1,"lists":{`+
			`"service web":[{"ID":"web1","Name":"web","Instance":"web1"}],"service web@eu":[{"ID":"web9","Name":"web","Instance":"web9"}]}}`)
		r.start()
		r.expect("[web1][web9]", "kept")
	})
}

// The test restores the same backup twice, so the cluster restarts from the same revision both
// times. A watch could therefore resume after the second restore without noticing that restore.
func TestKeysFollowEachRestore(t *testing.T) {
	inBubble(t, `{{key "db"}}`, func(r *rig) {
		r.put("db", "saved")
		backup := r.member.View()
		r.start()
		for range 2 {
			r.put("db", "broken")
			r.expect("broken", "current")
			r.member.Replace(r.T, backup, restore.Options{})
			<-time.After(15 * time.Second)
			r.put("other", "")
			r.expect("saved", "current")
		}
	})
}

func TestRemovalsInANewHistoryAreReadFromItsBeginning(t *testing.T) {
	inBubble(t, listWeb, func(r *rig) {
		for range 10 {
			r.register("web1", 0, up)
		}
		r.start()
		r.expect("[web1]", "current")
		r.stop()
		r.member.Replace(r.T, nil, restore.Options{})
		r.client = r.member.Client(r.T)
		r.register("web1", 0, up)
		r.deregister("web1")
		r.reader = r.client
		r.openCatalog()
		r.start()
		r.expect("[]", "current")
	})
}

func TestInstancesOfAnEarlierHistoryAreNotCurrent(t *testing.T) {
	inBubble(t, listWeb, func(r *rig) {
		r.register("web1", 0, up)
		r.start()
		r.expect("[web1]", "current")
		r.member.Replace(r.T, nil, restore.Options{})
		<-time.After(15 * time.Second)
		r.expect("[web1]", "stale: the cluster was restored")
		r.register("web2", 0, up)
		r.expect("[web2]", "current")
	})
}

func TestAnEditedFileIsRepairedAndALinkIsNotReplaced(t *testing.T) {
	inBubble(t, "good", func(r *rig) {
		r.start()
		r.expect("good", "current")
		r.write(r.file.Dest, "evil")
		<-time.After(recheck)
		r.expect("good", "current")

		must.Get(0, os.Rename(r.file.Dest, r.file.Dest+"2"))
		must.Get(0, os.Symlink(r.file.Dest+"2", r.file.Dest))
		r.file.Contents = "new"
		r.start()
		r.expect("good", "failed: "+r.file.Dest+" is not a regular file")
		r.file.Dest = filepath.Join(r.dir, "missing", "out")
		r.start()
		r.expect("", "failed: cannot write the file")
		must.Get(0, os.Mkdir(filepath.Dir(r.file.Dest), 0o700))
		<-time.After(staleRecheck)
		r.expect("new", "current")
	})
}

func TestAnOutdatedRegistryRendersOnlyAMissingFile(t *testing.T) {
	inBubble(t, listWeb, func(r *rig) {
		r.register("web1", 0, up)
		r.start()
		r.expect("[web1]", "current")
		r.client.Close()
		r.expect("[web1]", "waiting: the cluster is unreachable")
		r.write(r.file.Dest, "edited")
		r.start()
		r.expect("edited", "waiting: the cluster is unreachable")
		must.Get(0, os.Remove(r.file.Dest))
		r.expect("[web1]", "waiting: the cluster is unreachable")

		must.Get(0, os.Remove(r.file.Dest))
		r.openCatalog()
		r.start()
		r.expect("", "waiting: the registry has not been read yet")
	})
}

func TestACommandThatHangsIsEndedAtItsTimeout(t *testing.T) {
	if err := (Command{"sleep", "60"}).run(t.Context(), time.Millisecond, "", redactor{}); err == nil {
		t.Error("the command succeeded")
	}
}

func TestBadInputFailsTheRenderingAndKeepsTheFile(t *testing.T) {
	inBubble(t, "good", func(r *rig) {
		r.start()
		r.expect("good", "current")
		for _, text := range []string{
			`{{key ""}}`, `{{service "a@b@c"}}`, `{{services "|x"}}`, `{{node "|x"}}`, `{{nodes "|x"}}`, `{{mustEnv "MUSTER_TEST_UNSET"}}`,
			`{{parseJSON "{"}}`, `{{parseInt "x"}}`, `{{base64Decode "?"}}`, `{{regexReplaceAll "(" "" ""}}`, `{{1 | modulo 0}}`, `{{add "a" 1}}`,
			`{{range 40}}{{printf "%1000000s" ""}}{{end}}`,
		} {
			r.file.Contents = text
			r.start()
			r.expect("good", "failed")
		}
	})
}

func TestAClosedRendererTakesNoFiles(t *testing.T) {
	inBubble(t, "x", func(r *rig) {
		r.start()
		r.renderer.Load().Close()
		if err := r.renderer.Load().Set(r.Context(), []File{r.file}); err == nil {
			r.Error("Set succeeded")
		}
	})
}

func TestAnUnknownOwnerOrInvalidContentsAffectOnlyTheirOwnFile(t *testing.T) {
	for field, broken := range map[string]File{
		"user":     {Contents: "new", User: "no-such-user"},
		"group":    {Contents: "new", Group: "no-such-group"},
		"contents": {Contents: "{{"},
	} {
		t.Run(field, func(t *testing.T) {
			inBubble(t, listWeb, func(r *rig) {
				r.start()
				r.expect("[]", "current")
				broken.Dest = r.file.Dest
				files := []File{broken, {Contents: "other", Dest: r.file.Dest + "2"}}
				if Validate(files) == nil || ValidateSettings(files) != nil {
					r.Fatal("Validate must report the problem, and ValidateSettings must not")
				}
				r.register("web1", 0, up)
				for range 2 { // a reload, then a restart
					if skipped, err := r.renderer.Load().Update(r.Context(), files); skipped == nil || err != nil {
						r.Fatal(skipped, err)
					}
					r.expect("[web1]", "failed: "+field+": ")
					if s := r.renderer.Load().Status()[1]; s.State != stateCurrent {
						r.Error(s)
					}
					r.stop()
					r.renderer.Store(must.Get(New(Config{Catalog: r.catalog, Client: r.client, StateDir: r.dir})))
				}
			})
		})
	}
}
