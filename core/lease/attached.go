package lease

// Attached yields every key that has a lease, with the lease's id, ordered by lease.
func (v *TableView) Attached(yield func(id int64, key string) bool) {
	v.keys.Scan(func(a attachment) bool { return yield(a.id, a.key) })
}
