package node

import (
	"testing"

	"go.etcd.io/raft/v3/raftpb"

	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/replica"
)

// A member that restarts without a quorum must not forget that a key was revoked or replaced.
func TestEnrollmentChangesExceptReportsWaitForADurableCommit(t *testing.T) {
	for _, c := range []auth.Change{
		{Revoke: "agent:a"},
		{Redeem: &auth.Redemption{Name: "a"}},
		{SetTrust: &auth.TrustChange{}},
		{Report: &auth.Report{User: "agent:a"}},
	} {
		data, _ := machine.AppendCommand(machine.AppendEntryHeader(nil), &machine.Command{Kind: machine.Enrollment, Body: c.Encode()})
		if got := hasChange(&replica.ApplyTask{Entries: []*raftpb.Entry{{Data: data}}}); got != (c.Report == nil) {
			t.Errorf("%s waits: %t", c.Encode()[1:], got)
		}
	}
}
