package lease

// Attached yields every attached key and the ID of its lease, ordered by lease.
func (v *TableView) Attached(yield func(id int64, key string) bool) {
	v.keys.Scan(func(a attachment) bool { return yield(a.id, a.key) })
}
