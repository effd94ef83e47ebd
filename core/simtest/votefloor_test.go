package simtest

import (
	"testing"
	"time"

	"github.com/musterhq/muster/internal/files/vfs"
)

// revertedVoter commits entries on two of three members, and reverts the disk of one of them. That
// member sees the intact one as it starts, but is then alone with the one that lacks the entries.
func revertedVoter(o *Options) {
	o.Members, o.Clients, o.Duration, o.shape = 3, 2, 15*time.Second, small()
	o.think = 100 * time.Millisecond
	o.script = func(w *World) {
		intact, reverted, lags := w.members[0], w.members[1], w.members[2]
		campaign(w)

		var old *vfs.Mem
		w.after(time.Second, func() {
			old = reverted.mem.Crash(w.rng, vfs.CrashKeep)
			lags.crash(killed)
		})
		w.after(4*time.Second, func() {
			intact.crash(killed)
			intact.startIn(0)
			reverted.crash(killed)
			reverted.mem = old
		})
		w.after(5*time.Second, func() {
			reverted.start()
			w.cutOff(intact.slot)
			lags.start()
		})
	}
}

// With different seeds, either of the two outdated members campaigns first.
func TestARevertedVoterElectsNoLeaderThatLacksEntries(t *testing.T) {
	for seed := range uint64(6) {
		mustRun(t, func(o *Options) {
			o.Seed = seed + 1
			revertedVoter(o)
		})
	}
}
