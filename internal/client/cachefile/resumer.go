package cachefile

// A Resumer is a mirror of package sdk/cache that can take the differences between its state and
// the store in place of a full listing. Other mirrors get a full listing, which the feed assembles
// from the file and those differences.
type Resumer interface {
	// BeginResume is called instead of Begin(true). The following events lead from the last
	// committed state, which may be the one from the file, to a later state of the same history.
	// They come in key order, and a deletion has the revision of that later state.
	BeginResume()
}
