// Package txnnest fits many operations into one transaction of etcd's API.
package txnnest

import "slices"

// Width is the highest number of operations or comparisons at one level of a transaction.
// --max-txn-ops limits the sum of the widths of nested levels, so its default admits three levels.
const Width = 32

// Nest groups ops into nested transactions, which it makes with group, until at most Width remain.
func Nest[Op any](ops []Op, group func([]Op) Op) []Op {
	for len(ops) > Width {
		var groups []Op
		for chunk := range slices.Chunk(ops, Width) {
			groups = append(groups, group(chunk))
		}
		ops = groups
	}
	return ops
}
