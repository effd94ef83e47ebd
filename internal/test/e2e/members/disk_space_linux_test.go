package members

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/slot"
)

func TestFullDiskStopsMemberWithoutLosingAcknowledgedWrites(t *testing.T) {
	slot.Parallel(t)
	v := harness.NewVolume(t, "150m")
	m := harness.NewMember(t, "m1")
	m.Dir = filepath.Join(v.Dir, "data")
	m.Start(t)
	cl := harness.Connect(t, m.Client)
	value := strings.Repeat("x", 1<<20)
	acked := 0
	for {
		if _, err := cl.Put(harness.Within(t, harness.WaitTimeout), fmt.Sprintf("k%04d", acked), value); err != nil {
			t.Logf("the put after %d MiB: %v", acked, err)
			break
		}
		if acked++; acked > 300 {
			t.Fatal("the disk did not fill up")
		}
	}
	m.Wait(t, harness.WaitTimeout)
	harness.RequireRefusal(t, harness.Result{Code: m.Cmd.ProcessState.ExitCode(), Stdout: "", Stderr: m.Log()}, 1,
		"no space left on device", m.Dir, "free up disk space")
	// A restart on the full disk reports the same error and damages nothing.
	harness.RequireStartFails(t, m, 1, "no space left on device", m.Dir)
	v.Mount(t, "size=800m")
	m.Start(t)
	cl = harness.Connect(t, m.Client)
	r := harness.Get(t, cl, "k", clientv3.WithPrefix(), clientv3.WithKeysOnly())
	if len(r.Kvs) < acked || len(r.Kvs) > acked+1 {
		t.Errorf("got %d keys, but %d were acknowledged", len(r.Kvs), acked)
	}
	harness.Put(t, cl, "k", "goes on")
	if state, _ := m.Stop(t); !state.Success() && state.ExitCode() > 0 {
		t.Errorf("stop: %v", state)
	}
}

// A restart must work on an almost full disk. In particular, it must not need room for a whole new
// log segment.
func TestAMemberOnAnAlmostFullDiskStartsAgain(t *testing.T) {
	slot.Parallel(t)
	v := harness.NewVolume(t, "160m")
	m := harness.NewMember(t, "m1")
	m.Dir = filepath.Join(v.Dir, "data")
	m.Start(t)
	cl, value := harness.Connect(t, m.Client), strings.Repeat("x", 1<<20)
	for i := range 70 { // reach the second 64 MiB segment; a third does not fit
		harness.Put(t, cl, fmt.Sprintf("k%04d", i), value)
	}
	m.Stop(t)
	m.Start(t)
	harness.Put(t, harness.Connect(t, m.Client), "k", "after a stop")
	err := v.Do("cat /dev/zero > " + filepath.Join(filepath.Dir(m.Dir), "ballast") + " 2> /dev/null; true")
	if err != nil {
		t.Fatal(err)
	}
	m.Kill()
	m.Start(t)
	cl = harness.Connect(t, m.Client)
	harness.Put(t, cl, "k", "on a full disk")
	if n := len(harness.Get(t, cl, "k", clientv3.WithPrefix(), clientv3.WithKeysOnly()).Kvs); n != 71 {
		t.Errorf("got %d keys, want 71", n)
	}
}

func TestAReadOnlyDiskIsRefusedAtStart(t *testing.T) {
	slot.Parallel(t)
	v := harness.NewVolume(t, "150m")
	m := harness.NewMember(t, "m1")
	m.Dir = filepath.Join(v.Dir, "data")
	v.Mount(t, "ro")
	harness.RequireStartFails(t, m, 1, "read-only file system", m.Dir)
	v.Mount(t, "rw")
	m.Start(t)
	harness.Put(t, harness.Connect(t, m.Client), "k", "v")
	m.Kill()
	v.Mount(t, "ro")
	harness.RequireStartFails(t, m, 1, "read-only file system", m.Dir)
	v.Mount(t, "rw")
	m.Start(t)
	if kv := harness.Get(t, harness.Connect(t, m.Client), "k").Kvs; len(kv) != 1 {
		t.Errorf("reading the earlier write: %v", kv)
	}
}
