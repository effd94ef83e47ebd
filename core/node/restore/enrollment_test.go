package restore_test

import (
	"bytes"
	"strings"
	"testing"

	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/membership"
	"github.com/musterhq/muster/core/node/nodetest"
	"github.com/musterhq/muster/core/node/restore"
	"github.com/musterhq/muster/core/node/snapshot"
	"github.com/musterhq/muster/internal/files/vfs"
	"github.com/musterhq/muster/internal/identity/enroll"
)

func enrolledSnapshot(t *testing.T) []byte {
	t.Helper()
	m, err := machine.New(machine.Config{}, membership.Member{ID: 1, Name: "a", PeerURLs: []string{"http://a:1"}})
	if err != nil {
		t.Fatal(err)
	}
	ca := []byte("ca")
	for _, c := range []auth.Change{
		{SetTrust: &auth.TrustChange{Trust: enroll.Trust{Generation: 1, Current: enroll.Authority{Client: ca, Peer: ca}, Lineage: [][]byte{ca}, Lifetime: 1}}},
		{Add: &enroll.Identity{Kind: enroll.Agent, Name: "a", Key: enroll.Sum(nil)}},
	} {
		if res := m.Apply(2, 1, (&machine.Command{Kind: machine.Enrollment, Body: c.Encode()}).AppendTo(nil), false); res.Err != nil {
			t.Fatal(res.Err)
		}
	}
	m.EndEntry(2, 1)
	var b bytes.Buffer
	if err := snapshot.Write(&b, m.Publish()); err != nil {
		t.Fatal(err)
	}
	return b.Bytes()
}

func TestRestoreWarnsAboutEnrollmentOnlyIfTheClusterUsesIt(t *testing.T) {
	for enrolled, file := range map[bool][]byte{false: nodetest.Snapshot(t), true: enrolledSnapshot(t)} {
		disk, advice := vfs.NewMem(), ""
		nodetest.WriteFile(t, disk, "/snap.db", file)
		if err := begin(t, disk, restore.Options{Advise: func(text string) { advice = text }}); err != nil {
			t.Fatal(err)
		}
		v, _ := loadDataDir(t, disk)
		if strings.Contains(advice, "revoke them again") != enrolled || v.Auth.Admits("agent:a", enroll.Sum(nil)) != enrolled {
			t.Errorf("enrolled = %t: restored %d identities with the advice %q", enrolled, len(v.Auth.Identities()), advice)
		}
	}
}
