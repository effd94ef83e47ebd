package membertest

import (
	"math/rand/v2"
	"testing"

	"github.com/musterhq/muster/internal/files/vfs"
)

// Clone starts a second cluster from a copy of the member's disk. Like a cloned virtual machine, it
// has the same cluster ID and the same history ID.
func (m *Member) Clone(t *testing.T) *Member {
	t.Helper()
	clone := &Member{services: m.services}
	clone.start(t, m.disk.(*vfs.Mem).Crash(rand.New(rand.NewPCG(1, 1)), vfs.CrashKeep))
	if err := clone.WaitReady(t.Context()); err != nil {
		t.Fatal(err)
	}
	return clone
}
