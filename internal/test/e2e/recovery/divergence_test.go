package e2e

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/musterhq/muster/core/checkpoint"
	"github.com/musterhq/muster/internal/files/vfs"
	"github.com/musterhq/muster/internal/testutil/cluster"
)

// alterCheckpoint changes a stopped member's state by replacing one string with another of the same
// length in the newest checkpoint. The rewritten checkpoint has valid checksums.
func alterCheckpoint(t *testing.T, m *Member, text, other string) {
	t.Helper()
	dir, err := checkpoint.OpenDir(checkpoint.Config{FS: vfs.OS(), Dir: filepath.Join(m.Dir, "checkpoints")})
	if err != nil {
		t.Fatal(err)
	}
	newest, err := dir.Newest()
	if err != nil {
		t.Fatal(err)
	}
	r, err := dir.Open(newest.Index)
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	type pair struct{ key, value []byte }
	var buckets []checkpoint.Bucket
	changed := 0
	for _, name := range r.Buckets() {
		var pairs []pair
		err := r.Each(name, func(k, v []byte) error {
			changed += bytes.Count(v, []byte(text))
			pairs = append(pairs, pair{bytes.Clone(k), bytes.ReplaceAll(v, []byte(text), []byte(other))})
			return nil
		})
		if err != nil {
			t.Fatal(err)
		}
		buckets = append(buckets, checkpoint.Bucket{Name: name, Pairs: func(yield func(k, v []byte) bool) {
			for _, p := range pairs {
				if !yield(p.key, p.value) {
					return
				}
			}
		}})
	}
	if changed != 1 {
		t.Fatalf("%q occurs %d times in the checkpoint of %s, want once", text, changed, m.Name)
	}
	var file bytes.Buffer
	if _, err := checkpoint.Write(&file, buckets); err != nil {
		t.Fatal(err)
	}
	name := filepath.Join(m.Dir, "checkpoints", fmt.Sprintf("%016x-%016x.db", newest.Index, newest.Term))
	f, err := os.OpenFile(name, os.O_WRONLY|os.O_TRUNC, 0o600)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	if _, err := io.Copy(f, &file); err != nil {
		t.Fatal(err)
	}
}

const (
	disputedKey            = "disputed"
	trueValue, forgedValue = "what was written", "what wasn't said"
)

func memberID(t *testing.T, c *Cluster, m *Member) string {
	t.Helper()
	return fmt.Sprintf("%x", statusOf(t, connect(t, m.Client), m).Header.MemberId)
}

// requireStopped waits for a member to detect that its data differs from the majority's, and to
// exit. The variadic argument lists the errors that the member must have logged before its final
// error. No other errors are allowed.
func requireStopped(t *testing.T, m *Member, id string, before ...string) {
	t.Helper()
	m.Wait(t, waitTimeout)
	log := m.Log()
	for _, msg := range before {
		line := regexp.MustCompile(`(?m)^.*"level":"error".*` + msg + `.*\n`)
		if !line.MatchString(log) {
			t.Errorf("%s has not logged that %s", m.Name, msg)
		}
		log = line.ReplaceAllString(log, "")
	}
	requireRefusal(t, result{m.Cmd.ProcessState.ExitCode(), "", log}, 1,
		m.Name, id, "diverged", "at index", "this member's hash is", "the majority's hash is", "member remove "+id, "--initial-cluster-state=existing")
}

// requireRemedy runs, verbatim, the recovery commands that the member printed on exit.
func requireRemedy(t *testing.T, m *Member) {
	t.Helper()
	quoted := regexp.MustCompile("`muster ([^`]+)`").FindAllStringSubmatch(m.Log(), -1)
	if len(quoted) < 2 {
		t.Fatalf("the message does not contain two commands: %s", tail(m.Log()))
	}
	for _, command := range quoted[len(quoted)-2:] {
		if r := runProgram(t, nil, "", muster, strings.Fields(command[1])...); r.code != 0 {
			t.Fatalf("%s: %s", command[0], r.stderr)
		}
	}
}

// requireSameHistory checks that the members have the same hash. It compares them at one revision,
// because agents and members may write in the meantime.
func (c *Cluster) requireSameHistory(t *testing.T) {
	t.Helper()
	revision := get(t, connect(t, c.Endpoints()...), "x").Header.Revision
	c.CatchUp(t)
	if all := hashes(t, c.Endpoints(), revision); len(all) != 1 {
		t.Errorf("at revision %d the members have the hashes %v", revision, all)
	}
}

// hashes returns the endpoints' distinct hashes at a revision, or at each one's latest if it is 0.
func hashes(t *testing.T, endpoints []string, revision int64) map[string]bool {
	t.Helper()
	r := runProgram(t, nil, "", muster, "ctl", "--endpoints="+strings.Join(endpoints, ","),
		"endpoint", "hashkv", fmt.Sprintf("--rev=%d", revision), "--write-out=simple")
	if r.code != 0 {
		t.Fatalf("hashkv: %s", r.stderr)
	}
	all := map[string]bool{}
	for _, line := range strings.Split(strings.TrimSpace(r.stdout), "\n") {
		fields := strings.Split(line, ", ")
		if len(fields) < 2 {
			t.Fatalf("unexpected hashkv output %q", line)
		}
		all[fields[1]] = true
	}
	return all
}

func TestDivergedMemberStopsAndPrintsRemedy(t *testing.T) {
	// Disable the strict check, which would delay replacing a member until the members had been
	// connected for five seconds.
	c := startCluster(t, 3, "--strict-reconfig-check=false")
	cl := connect(t, c.Endpoints()...)
	put(t, cl, disputedKey, trueValue)
	c.requireSameHistory(t)
	leader := c.Leader(t, cl)
	odd := c.Members[0]
	if odd == leader {
		odd = c.Members[1]
	}
	id := memberID(t, c, odd)
	odd.Stop(t)
	alterCheckpoint(t, odd, trueValue, forgedValue)

	// The restart alone, without any write, must trigger detection.
	began := time.Now()
	odd.Launch(t)
	requireStopped(t, odd, id)
	t.Logf("%v after its start the member has stopped", time.Since(began).Round(time.Millisecond))
	for _, m := range c.Members {
		if m == odd {
			continue
		}
		eventually(t, m.Name+" counts the diverged member", func() bool { return metric(t, m, "muster_server_diverged_members_total") == 1 })
		if !strings.Contains(m.Log(), `"member":"`+id) {
			t.Errorf("%s does not log which member diverged:\n%s", m.Name, tail(m.Log()))
		}
		one := connect(t, m.Client)
		if kv := get(t, one, disputedKey).Kvs; len(kv) != 1 || string(kv[0].Value) != trueValue {
			t.Errorf("%s has %v", m.Name, kv)
		}
		put(t, one, "goes on", m.Name)
	}
	// A restart by a supervisor fails in the same way.
	odd.Launch(t)
	requireStopped(t, odd, id)

	// Apply the remedy from the error message.
	requireRemedy(t, odd)
	odd.Dir += "-new"
	odd.Args = append(odd.Args, "--initial-cluster-state=existing")
	odd.Start(t)
	put(t, connect(t, odd.Client), "again", "three")
	c.requireSameHistory(t)
}

func TestHashTieSuspendsServiceUntilDivergedLeaderStops(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	put(t, connect(t, c.Endpoints()...), disputedKey, trueValue)
	c.CatchUp(t)
	odd, other, third := c.Members[0], c.Members[1], c.Members[2]
	id := memberID(t, c, odd)
	for _, m := range c.Members {
		m.Stop(t)
	}
	alterCheckpoint(t, odd, trueValue, forgedValue)

	// With the third member down, neither hash has a majority.
	two := &Cluster{cluster.Cluster{Members: []*Member{odd, other}}}
	for _, m := range two.Members {
		m.Launch(t)
	}
	cl := connect(t, two.Endpoints()...)
	eventually(t, "the alarm is raised", func() bool {
		r, err := cl.AlarmList(within(t, time.Second))
		return err == nil && len(r.Alarms) == 2 && r.Alarms[0].Alarm == pb.AlarmType_CORRUPT
	})
	for _, m := range two.Members {
		one := connect(t, m.Client)
		eventually(t, m.Name+" has applied the alarm", func() bool {
			_, err := one.Get(within(t, time.Second), disputedKey)
			return rpctypes.ErrorDesc(err) == rpctypes.ErrorDesc(rpctypes.ErrCorrupt)
		})
		_, err := one.Get(within(t, waitTimeout), disputedKey, clientv3.WithSerializable())
		requireError(t, "serializable read from "+m.Name, err, rpctypes.ErrCorrupt)
		_, err = one.Txn(within(t, waitTimeout)).Then(clientv3.OpGet(disputedKey)).Commit()
		requireError(t, "reading txn at "+m.Name, err, rpctypes.ErrCorrupt)
		_, err = one.Put(within(t, waitTimeout), "k", "v")
		requireError(t, "put to "+m.Name, err, rpctypes.ErrCorrupt)
	}
	if all := hashes(t, two.Endpoints(), 0); len(all) != 2 {
		t.Errorf("members that disagree have the hashes %v", all)
	}

	two.MakeLeader(t, cl, odd)
	third.Launch(t)
	requireStopped(t, odd, id, "no majority has the same hash")
	for _, m := range []*Member{other, third} {
		one := connect(t, m.Client)
		eventually(t, m.Name+" serves", func() bool {
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			_, err := one.Put(ctx, "goes on", m.Name)
			return err == nil
		})
		if kv := get(t, one, disputedKey).Kvs; len(kv) != 1 || string(kv[0].Value) != trueValue {
			t.Errorf("%s has %v", m.Name, kv)
		}
	}
}

func TestRemovingDivergedMemberOfTwoResumesService(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 2, "--strict-reconfig-check=false")
	put(t, connect(t, c.Endpoints()...), disputedKey, trueValue)
	c.CatchUp(t)
	odd, other := c.Members[0], c.Members[1]
	cl := connect(t, other.Client)
	id := statusOf(t, connect(t, odd.Client), odd).Header.MemberId
	odd.Stop(t)
	alterCheckpoint(t, odd, trueValue, forgedValue)
	odd.Launch(t)
	eventually(t, "nothing is served", func() bool {
		_, err := cl.Get(within(t, time.Second), disputedKey)
		return rpctypes.ErrorDesc(err) == rpctypes.ErrorDesc(rpctypes.ErrCorrupt)
	})
	must[*clientv3.MemberRemoveResponse](t)(cl.MemberRemove(within(t, waitTimeout), id))
	eventually(t, "the other serves", func() bool {
		_, err := cl.Put(within(t, time.Second), "goes on", "")
		return err == nil
	})
	if kv := get(t, cl, disputedKey).Kvs; len(kv) != 1 || string(kv[0].Value) != trueValue {
		t.Errorf("it has %v", kv)
	}
}
