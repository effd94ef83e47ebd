package agent

import "testing"

func TestTheMemoryLimitLeavesRoomBesideManyStacks(t *testing.T) {
	const live, stacks = 120 << 20, 400 << 20 // about 16,000 watches
	if room := memoryLimit(live, stacks, true) - live - stacks; room < stacks/8 {
		t.Errorf("%d MiB are left for garbage, so the collector would scan %d MiB of stacks all the time", room>>20, stacks>>20)
	}
}
