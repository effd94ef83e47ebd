package budget

import "testing"

func TestStoreCapacityIsAsTheSizingGuideSays(t *testing.T) {
	for memory, want := range map[int64]int64{1: 16, 256: 32, 512: 128, 1024: 320, 2048: 736, 4096: 1552, 5312: 2048} {
		if got := StoreCapacity(memory << 20); got != want<<20 {
			t.Errorf("%d MiB of memory: got %d MiB, want %d", memory, got>>20, want)
		}
	}
}
