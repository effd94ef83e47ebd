package budget

// MinStoreCapacity is the capacity of the smallest member, and the unit of all others. Rounding
// gives machines of one nominal size the same capacity.
const MinStoreCapacity = 16 << 20

// StoreCapacity returns the size of the largest store, with its history, that a member with the
// given memory can checkpoint, restart with and receive from the leader.
//
// Receiving takes the most: the member serves its old store while it loads the new one, and small
// keys need up to half as much again while they are indexed. The rest of the process needs a fixed
// amount. docs/design/measurements.md has the peaks. The result is 0 if memory is 0, which means
// unknown.
func StoreCapacity(memory int64) int64 {
	if memory == 0 {
		return 0
	}

	const rest = 192 << 20
	capacity := max((memory-rest)/5*2, memory/8, MinStoreCapacity)
	return capacity - capacity%MinStoreCapacity
}
