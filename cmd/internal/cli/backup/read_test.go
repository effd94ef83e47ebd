package backup_test

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/cmd/internal/cli/backup"
	"github.com/musterhq/muster/cmd/internal/cli/ctl"
	"github.com/musterhq/muster/core/archive/replay/replaytest"
	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/node"
	"github.com/musterhq/muster/core/node/datadir"
	"github.com/musterhq/muster/core/wal"
	"github.com/musterhq/muster/internal/base/moment"
	"github.com/musterhq/muster/internal/files/vfs"
	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/testutil/must"
)

// execute runs `muster backup` and returns both of its output streams.
func execute(ctx context.Context, args ...string) (string, error) {
	var out bytes.Buffer
	cmd := backup.Command()
	cmd.SilenceUsage, cmd.SilenceErrors = true, true
	cmd.SetOut(&out)
	cmd.SetErr(&out)
	cmd.SetArgs(args)
	err := cmd.ExecuteContext(ctx)
	return out.String(), err
}

// read runs a command on the archive of h, with its key.
func read(t *testing.T, h *replaytest.History, args ...string) (string, error) {
	return execute(t.Context(), append(args, "--from", h.Dir, "--identity", h.KeyFile)...)
}

func wantText(t *testing.T, got any, texts ...string) {
	t.Helper()
	for _, text := range texts {
		if !strings.Contains(fmt.Sprint(got), text) {
			t.Errorf("want %q in:\n%v", text, got)
		}
	}
}

// smallHistory returns an archive in which revisions 2 to 4 write the keys a, b and c.
func smallHistory(t *testing.T) *replaytest.History {
	t.Parallel()
	h := replaytest.New(t)
	h.Base()
	h.Entry(replaytest.Put("a", "1"), replaytest.Put("b", "2"), replaytest.Put("c", "3"))
	h.Segment()
	return h
}

func clusterID(t *testing.T, dir string) uint64 {
	log, recovered, err := wal.Open(wal.Config{FS: vfs.OS(), Dir: filepath.Join(dir, datadir.Log)})
	check(t, err)
	check(t, log.Close())
	return recovered.Metadata.ClusterID
}

func TestEveryWayToRestoreAMomentGivesTheSameCluster(t *testing.T) {
	h, dir := smallHistory(t), t.TempDir()
	member := func(name string) []string {
		return []string{
			"--data-dir", filepath.Join(dir, name), "--name", name, "--initial-advertise-peer-urls", "http://" + name + ":2380",
			"--initial-cluster", "a=http://a:2380,b=http://b:2380,c=http://c:2380",
		}
	}
	at := moment.Format(h.Now)
	wantText(
		t,
		must.Get(read(t, h, append(member("a"), "restore")...)),
		"Reached revision 4 at "+at+", with 3 keys",
		"other members with --at "+at+" --timeline "+h.Timeline,
		"Restored into",
	)

	// The archive grows before the other hosts restore.
	h.Base()
	h.Entry(replaytest.Put("d", "4"))
	h.Segment()
	must.Get(read(t, h, append(member("b"), "restore", "--at", at)...))
	file := filepath.Join(dir, "snapshot.db")
	must.Get(read(t, h, "restore", "--at", "4", "--snapshot", file))
	if mode := must.Get(os.Stat(file)).Mode(); mode != 0o600 && runtime.GOOS != "windows" {
		t.Errorf("the snapshot has the mode %v", mode)
	}
	cmd := ctl.Command()
	cmd.SetOut(new(bytes.Buffer))
	cmd.SetArgs(append([]string{"snapshot", "restore", file}, member("c")...))
	check(t, cmd.ExecuteContext(t.Context()))

	for _, name := range []string{"b", "c"} {
		if clusterID(t, filepath.Join(dir, name)) != clusterID(t, filepath.Join(dir, "a")) {
			t.Errorf("members a and %s have different cluster IDs", name)
		}
	}
	if v := must.Get(node.StoppedState(vfs.OS(), filepath.Join(dir, "b"))); v.KV.Keys() != 3 || len(v.Members) != 3 {
		t.Errorf("restored %d keys and %d members", v.KV.Keys(), len(v.Members))
	}
}

// A container without a shell exchanges files only through its standard streams.
func TestASnapshotPassesThroughAPipe(t *testing.T) {
	h, dir := smallHistory(t), t.TempDir()
	var pipe bytes.Buffer
	from, to := backup.Command(), ctl.Command()
	from.SetOut(&pipe)
	from.SetErr(new(bytes.Buffer))
	from.SetArgs([]string{"restore", "--from", h.Dir, "--identity", h.KeyFile, "--snapshot", "-"})
	check(t, from.ExecuteContext(t.Context()))
	to.SetIn(&pipe)
	to.SetOut(new(bytes.Buffer))
	to.SetArgs([]string{"snapshot", "restore", "-", "--data-dir", filepath.Join(dir, "m")})
	check(t, to.ExecuteContext(t.Context()))
	if v := must.Get(node.StoppedState(vfs.OS(), filepath.Join(dir, "m"))); v.KV.Keys() != 3 {
		t.Errorf("restored %d keys, want 3", v.KV.Keys())
	}
	if entries := must.Get(os.ReadDir(dir)); len(entries) != 1 {
		t.Errorf("the restore left %v", entries)
	}
}

func TestRestoreAdvisesOnEnrollment(t *testing.T) {
	h, ca := smallHistory(t), []byte("ca")
	trust := auth.Change{SetTrust: &auth.TrustChange{Trust: enroll.Trust{Generation: 1, Current: enroll.Authority{Client: ca, Peer: ca}, Lineage: [][]byte{ca}, Lifetime: 1}}}
	h.Entry(machine.Command{Kind: machine.Enrollment, Body: trust.Encode()})
	h.Segment()
	dir := filepath.Join(t.TempDir(), "m")
	wantText(t, must.Get(read(
		t, h, "restore", "--data-dir", dir,
	)), "must enroll again", "muster pki import FILE --data-dir "+dir)
}

func TestRestoreRepeatsALaterRevocationUnlessToldNotTo(t *testing.T) {
	h, ca := smallHistory(t), []byte("ca")
	change := func(c auth.Change) { h.Entry(machine.Command{Kind: machine.Enrollment, Body: c.Encode()}) }
	change(auth.Change{SetTrust: &auth.TrustChange{Trust: enroll.Trust{
		Generation: 1, Current: enroll.Authority{Client: ca, Peer: ca}, Lineage: [][]byte{ca}, Lifetime: 1,
	}}})
	anne := &enroll.Identity{Kind: enroll.Client, Name: "anne", Key: enroll.Sum(nil)}
	anne.Roles = []string{auth.Root}
	change(auth.Change{Add: anne})
	h.Entry(replaytest.Put("d", "4"))
	change(auth.Change{Revoke: anne.User()})
	h.Segment()
	direct, viaFile, skipped := filepath.Join(t.TempDir(), "m"), filepath.Join(t.TempDir(), "m"), t.TempDir()

	file := filepath.Join(t.TempDir(), "backup.db")
	for _, target := range []string{"--data-dir=" + direct, "--snapshot=" + file} {
		out := must.Get(read(t, h, "restore", "--at=5", target))
		wantText(t, out, "Repeated the revocation of client:anne", "--new-admin-profile")
		if strings.Contains(out, "valid again") {
			t.Errorf("the restore warns of revived identities:\n%s", out)
		}
	}
	fromFile := ctl.Command()
	var said bytes.Buffer
	fromFile.SetOut(&said)
	fromFile.SetErr(&said)
	fromFile.SetArgs([]string{"snapshot", "restore", file, "--data-dir", viaFile})
	check(t, fromFile.ExecuteContext(t.Context()))
	wantText(t, said.String(), "valid again only if this data lacks their revocation")
	wantText(t, must.Get(read(t, h, "restore", "--at=5", "--skip-revocations", "--data-dir", skipped)), "valid again")

	for dir, want := range map[string]bool{direct: false, viaFile: false, skipped: true} {
		if got := must.Get(node.StoppedState(vfs.OS(), dir)).Auth.Admits(anne.User(), anne.Key); got != want {
			t.Errorf("%s: admitted = %t, want %t", dir, got, want)
		}
	}
	if clusterID(t, direct) != clusterID(t, viaFile) {
		t.Error("the data directory and the snapshot hold different clusters")
	}
}

func TestRestoreRevokesAReplacedAdminProfileAndNamesEveryDeletedUser(t *testing.T) {
	h, ca := smallHistory(t), []byte("ca")
	change := func(c auth.Change) { h.Entry(machine.Command{Kind: machine.Enrollment, Body: c.Encode()}) }
	change(auth.Change{SetTrust: &auth.TrustChange{Trust: enroll.Trust{
		Generation: 1, Current: enroll.Authority{Client: ca, Peer: ca}, Lineage: [][]byte{ca}, Lifetime: 1,
	}}})
	addAdmin := func(name, key string) {
		change(auth.Change{Add: &enroll.Identity{
			Kind: enroll.Client, Name: name, Key: enroll.Sum([]byte(key)),
			Roles: []string{auth.Root},
		}})
	}
	addAdmin("admin-on-m1", "lost")
	addAdmin("admin-on-m2", "other")
	const users = 60
	for i := range users {
		add := &pb.AuthUserAddRequest{Name: fmt.Sprint("u", i), HashedPassword: "b2xk"}
		h.Entry(replaytest.Command(machine.AuthChange, &pb.InternalRaftRequest{AuthUserAdd: add}))
	}
	h.Entry(replaytest.Put("d", "4"))
	addAdmin("admin-on-m1", "new")
	for i := range users {
		remove := &pb.AuthUserDeleteRequest{Name: fmt.Sprint("u", i)}
		h.Entry(replaytest.Command(machine.AuthChange, &pb.InternalRaftRequest{AuthUserDelete: remove}))
	}
	h.Segment()

	dir := filepath.Join(t.TempDir(), "m")
	out := must.Get(read(t, h, "restore", "--at=5", "--data-dir", dir))
	wantText(t, out, "Revoked client:admin-on-m1, whose key was replaced", "--new-admin-profile")
	if got := strings.Count(out, " was deleted"); got != users {
		t.Errorf("the restore names %d deleted users, want %d:\n%s", got, users, out)
	}
	if must.Get(node.StoppedState(vfs.OS(), dir)).Auth.Admits("client:admin-on-m1", enroll.Sum([]byte("lost"))) {
		t.Error("the lost profile works again")
	}
}

func TestThePrintedFlagsGiveTheOtherMembersTheSameData(t *testing.T) {
	for _, flags := range []string{"", "--at=5", "--at=5 --skip-revocations", "--skip-revocations"} {
		t.Run(flags, func(t *testing.T) {
			h, dir, ca := smallHistory(t), t.TempDir(), []byte("ca")
			change := func(c auth.Change) { h.Entry(machine.Command{Kind: machine.Enrollment, Body: c.Encode()}) }
			change(auth.Change{SetTrust: &auth.TrustChange{Trust: enroll.Trust{
				Generation: 1, Current: enroll.Authority{Client: ca, Peer: ca}, Lineage: [][]byte{ca}, Lifetime: 1,
			}}})
			for _, name := range []string{"anne", "ben"} {
				key := enroll.Sum([]byte(name))
				change(auth.Change{Add: &enroll.Identity{Kind: enroll.Client, Name: name, Key: key}})
			}
			h.Entry(replaytest.Put("d", "4"))
			change(auth.Change{Revoke: "client:anne"})
			h.Segment()
			restore := func(name, flags string) string {
				args := strings.Fields("restore " + flags)
				return must.Get(read(t, h, append(args, "--data-dir", filepath.Join(dir, name),
					"--name", name, "--initial-advertise-peer-urls", "https://"+name+":2380",
					"--initial-cluster", "a=https://a:2380,b=https://b:2380")...))
			}
			out := restore("a", flags)
			hint := regexp.MustCompile(`other members with ([^,]*),`).FindStringSubmatch(out)
			if hint == nil {
				t.Fatalf("%q: no hint in\n%s", flags, out)
			}

			change(auth.Change{Revoke: "client:ben"})
			h.Segment()
			h.Base()
			out = restore("b", hint[1])
			if !strings.Contains(flags, "skip") {
				wantText(t, out, "gives access back", "client:ben was revoked")
			}
			if clusterID(t, filepath.Join(dir, "a")) != clusterID(t, filepath.Join(dir, "b")) {
				t.Errorf("%q and %q give different clusters", flags, hint[1])
			}
		})
	}
}

func TestRestoreChecksItsTargetBeforeTheArchive(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	file := filepath.Join(dir, "file")
	check(t, os.WriteFile(file, []byte("mine"), 0o600))
	for want, args := range map[string][]string{
		"not empty":            {"--data-dir", dir},
		"data directory":       {"--data-dir", filepath.Join(file, "m")},
		"already exists":       {"--snapshot", file},
		"cannot create":        {"--snapshot", filepath.Join(dir, "absent", "s.db")},
		"either":               {},
		"--name has no":        {"--snapshot", filepath.Join(dir, "s.db"), "--name", "a"},
		"--at":                 {"--snapshot", filepath.Join(dir, "s.db"), "--at", ""},
		"--initial-cluster":    {"--data-dir", filepath.Join(dir, "m"), "--initial-cluster", "other=http://a:2380"},
		"not a backup archive": {"--data-dir", filepath.Join(dir, "m")},
	} {
		_, err := execute(t.Context(), append(args, "restore", "--from", filepath.Join(dir, "no-archive"))...)
		wantText(t, err, want)
	}
	if left := must.Get(os.ReadDir(dir)); len(left) != 1 || string(must.Get(os.ReadFile(file))) != "mine" {
		t.Errorf("the directory now holds %v", left)
	}
}

// A cancelWriter cancels a context when the command first prints, which is after the replay.
type cancelWriter context.CancelFunc

func (c cancelWriter) Write(p []byte) (int, error) { c(); return len(p), nil }

func TestAnInterruptedRestoreLeavesNothing(t *testing.T) {
	h := smallHistory(t)
	for _, target := range [][2]string{{"--data-dir", "new"}, {"--data-dir", "."}, {"--snapshot", "s.db"}} {
		ctx, cancel := context.WithCancel(t.Context())
		cmd, dir := backup.Command(), t.TempDir()
		cmd.SilenceUsage, cmd.SilenceErrors = true, true
		cmd.SetOut(cancelWriter(cancel))
		cmd.SetArgs([]string{"restore", "--from", h.Dir, "--identity", h.KeyFile, target[0], filepath.Join(dir, target[1])})
		wantText(t, cmd.ExecuteContext(ctx), "restore was interrupted")
		if left := must.Get(os.ReadDir(dir)); len(left) > 0 {
			t.Errorf("%v left %v", target, left)
		}
	}
}

func TestStatusNeedsNoKeyAndShowsWhatVerifyFound(t *testing.T) {
	h := smallHistory(t)
	status := func(args ...string) string {
		out, err := execute(t.Context(), append(args, "status", "--from", h.Dir)...)
		if (err != nil) != strings.Contains(out, "are missing") {
			t.Errorf("status returned %v after:\n%s", err, out)
		}
		return out
	}
	wantText(t, status(), h.Timeline, "1 base and 1 segment", ", encrypted", "from revision 1 (", "to revision 4 ("+moment.Format(h.Now), "No gaps", "Never verified")
	_, err := execute(t.Context(), "verify", "--from", h.Dir)
	wantText(t, err, "--identity")
	wantText(t, status(), "Never verified")
	wantText(t, must.Get(read(t, h, "verify")), "Replayed 3 commands", "The archive is intact")
	wantText(t, status(), "Last verified at")

	h.Entry(replaytest.Put("d", ""), replaytest.Put("e", ""))
	lost := h.Segment()
	h.Base()
	h.Entry(replaytest.Put("f", ""))
	damaged := h.Segment().Name()
	h.Remove(lost.Name())
	h.Damage(damaged)
	out, err := read(t, h, "verify")
	wantText(t, err, "has 2 problems")
	wantText(t, out, damaged, "entries 4 to 4 are missing", "Gap from revision 4 (")
	wantText(t, status(), "Gap from revision 4 (", "entries 4 to 4 are missing", "FAILED", "2 problems")

	var s struct {
		Timelines []struct {
			Restorable []struct {
				To struct {
					Revision int64
					Time     time.Time
				}
			}
		}
		Gaps []struct{ Cause string }
		Last struct{ OK bool } `json:"last_verification"`
	}
	check(t, json.Unmarshal([]byte(status("-w", "json")), &s))
	if to := s.Timelines[0].Restorable[1].To; to.Revision != 7 || !to.Time.Equal(h.Now) || s.Gaps[0].Cause != "lost" || s.Last.OK {
		t.Errorf("status = %+v", s)
	}

	dir := filepath.Join(t.TempDir(), "m")
	_, err = read(t, h, "restore", "--at", "5", "--data-dir", dir)
	wantText(t, err, "nearest restorable points are revision 4 (")
	if _, err := os.Stat(dir); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("a refused restore left its directory: %v", err)
	}
}

func TestLogShowsWhoChangedWhat(t *testing.T) {
	t.Parallel()
	f := unpack(t, fixtures+"/format-1.zip")
	log := func(args ...string) string {
		out := must.Get(execute(
			t.Context(), append([]string{"log", "--from", f.archive(), "--identity", f.key()}, args...)...,
		))
		return regexp.MustCompile(`(?m)^\d+  \d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{9}(Z|[-+]\d\d:\d\d)  `).ReplaceAllString(out, "")
	}
	all := log()
	wantText(t, all, "root  user add alice\n", "root  quota set /app/ keys 100\n", "root  txn else\n    put /app/else\n    delete /app/a\n",
		"-  lease expire ", "\n    delete /expiring\n", "member add-learner ", "member remove ", `put "/app/\xff"`+"\n", "hash checks matched")
	if secrets := regexp.MustCompile(`by alice|secret|\$2a\$|JDJh`).FindString(all); secrets != "" {
		t.Errorf("the log shows %q", secrets)
	}
	const byAlice = "alice  put /app/b = \"by alice\"\nalice  delete 3 keys\n    delete /app/b\n    delete /app/else\n    delete \"/app/\\xff\"\n"
	if got := log("--user", "alice", "--values"); !strings.HasPrefix(got, byAlice) {
		t.Errorf("got\n%swant\n%s", got, byAlice)
	}
	if got, want := log("--prefix", "/app/e"), "root  txn else\n    put /app/else\nalice  delete /app/else\nDuring"; !strings.HasPrefix(got, want) {
		t.Errorf("got\n%swant\n%s", got, want)
	}
	wantText(t, log("-w", "json", "--values"), `"user":"alice","action":"put","keys":[{"op":"put","key":"/app/b","value":"by alice"}]}`+"\n",
		`{"op":"put","key_base64":"L2FwcC//","value_base64":"Af4="}`)
	if strings.Contains(log("-w", "json"), `"value`) {
		t.Error("the log shows values without --values")
	}
}

func TestATimeFromTheLogSelectsItsChange(t *testing.T) {
	h := smallHistory(t)
	h.Now = h.Now.Add(123456)
	h.Entry(replaytest.Put("d", ""), replaytest.Put("e", ""))
	h.Segment()
	at := strings.Fields(must.Get(read(t, h, "log", "--prefix", "d")))[1]
	wantRun(t, h, "restore --at "+at, false, "Reached revision 5 ")
	wantRun(t, h, "log --until "+at, false, "put d")
}
