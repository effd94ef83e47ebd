package upgrade

import (
	"fmt"
	"path/filepath"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/slot"
)

// Release 0.1.0 wrote the three data directories of this sample, at feature level 1. The member m3
// was killed before the last two writes, and m2 after them. Only m1 stopped cleanly.
const threeOldMembers = "testdata/three-members-0.1.0.tar.gz"

func TestThreeMembersWithTheFirstReleasedDataOpenWhileOneIsDead(t *testing.T) {
	slot.Parallel(t)
	if !isolated(t) { // the data fixes the members' ports
		return
	}
	dir := t.TempDir()
	if err := unpack(threeOldMembers, dir); err != nil {
		t.Fatal(err)
	}
	var members []*harness.Member
	for _, n := range []string{"1", "2", "3"} {
		m := harness.NewMember(t, "m"+n)
		m.Dir, m.Client, m.Peer = filepath.Join(dir, m.Name), "127.0.0.1:"+n+"2379", "127.0.0.1:"+n+"2380"
		members = append(members, m)
	}
	requireData := func(m *harness.Member, want string) {
		t.Helper()
		m.AwaitReady(t)
		cl, got := harness.Connect(t, m.Client), ""
		for _, kv := range harness.Get(t, cl, "app/", clientv3.WithPrefix()).Kvs {
			got += fmt.Sprintf("%s=%s@%d leased=%t; ", kv.Key, kv.Value, kv.ModRevision, kv.Lease != 0)
		}
		if got != want {
			t.Errorf("%s has %q, want %q", m.Name, got, want)
		}
		first := harness.Get(t, cl, "app/a", clientv3.WithRev(2)).Kvs
		if len(first) != 1 || string(first[0].Value) != "1" {
			t.Errorf("%s has %v at revision 2", m.Name, first)
		}
	}

	const stored = "app/a=3@4 leased=false; app/late=4@5 leased=false; app/leased=2@3 leased=true; "
	members[0].Launch(t)
	members[1].Launch(t)
	requireData(members[0], stored)
	requireData(members[1], stored)
	harness.Put(t, harness.Connect(t, members[1].Client), "app/new", "5")

	// A majority raises the level only to the floor, because the dead member may support no more.
	awaitLevel(t, float64(machine.Floor), members[:2]...)

	// The dead member may still return, and catches up.
	members[2].Launch(t)
	requireData(members[2], stored+"app/new=5@6 leased=false; ")
	awaitLatestLevel(t, members...)
}
