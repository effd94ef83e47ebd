package node

import (
	"bytes"
	"context"
	"errors"
	"testing"

	"go.etcd.io/raft/v3/raftpb"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/node/snapshot"
	"github.com/musterhq/muster/internal/files/vfs"
)

// Only two checkpoints are kept. While the state machine is still loading a checkpoint that raft
// has accepted, installing another could cause that checkpoint to be deleted.
func TestInstallIsRejectedWhileRestoring(t *testing.T) {
	cfg := Config{
		Name: "a", Dir: "data", FS: vfs.NewMem(), SegmentBytes: 64 << 10, Token: "t",
		InitialCluster: map[string][]string{"a": {"http://a:1"}, "b": {"http://b:1"}, "c": {"http://c:1"}},
		Ask:            func(context.Context, string) ([]byte, error) { return nil, errors.New("no response") },
	}
	m, err := OpenMember(t.Context(), cfg, newNopHub, counting)
	if err != nil {
		t.Fatal(err)
	}
	defer m.Release()
	members, _, _, err := initialMembers(&cfg)
	if err != nil {
		t.Fatal(err)
	}
	leader := members[0].ID
	if leader == m.ID {
		leader = members[1].ID
	}
	term := uint64(2)
	send := func(index uint64) error {
		l, err := machine.New(machine.Config{}, members...)
		if err != nil {
			return err
		}
		l.EndEntry(index, term)
		v := l.Publish()
		var body bytes.Buffer
		if err := snapshot.Write(&body, v); err != nil {
			return err
		}
		announce := &raftpb.Message{
			Type: raftpb.MessageType_MsgSnap.Enum(), From: &leader, To: &m.ID, Term: &term,
			Snapshot: &raftpb.Snapshot{Metadata: &raftpb.SnapshotMetadata{Index: &index, Term: &term, ConfState: v.ConfState}},
		}
		if err := m.Install(t.Context(), announce, &body); err != nil {
			return err
		}
		m.Step.Receive(leader, RaftMessage(announce))
		return nil
	}
	if err := send(100); err != nil {
		t.Fatal(err)
	}
	eff := m.Step.Take()
	for _, index := range []uint64{200, 300} {
		if err := send(index); !errors.Is(err, errRestoring) {
			t.Errorf("checkpoint at index %d: %v, want errRestoring", index, err)
		}
	}
	if err := m.Write(eff.Append); err != nil {
		t.Fatal(err)
	}
	for _, w := range eff.Append {
		m.Step.Appended(w)
	}
	for _, a := range m.Step.Take().Apply {
		if _, _, err := m.Apply(a); err != nil {
			t.Fatal(err)
		}
	}
	if got := m.View().Index; got != 100 {
		t.Errorf("the member is at index %d, want 100", got)
	}
}
