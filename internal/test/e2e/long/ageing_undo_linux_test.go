package long

import "fmt"

// undoLargeDeletion deletes a third of the quota from a store whose free space is too small for it.
func (c *smallCluster) undoLargeDeletion() {
	const (
		prefix           = "/mistake/"
		keys, batch      = 20_000, 100
		valueSize        = 2000
		beforeCompaction = 90 << 20
	)
	write := func(step ageingStep, n int64) {
		if err := step.runThroughOutages(c.t.Context(), n); err != nil {
			c.t.Fatal(err)
		}
	}
	digest := func() string { return c.Host("laptop").Run("muster ctl get --prefix " + prefix + " | sha256sum") }

	for n := range int64(keys / batch) {
		write(c.putBatches(prefix, keys, batch, valueSize), n)
	}
	for c.catchUp(c.Host("m1")).DBSizeInUse < beforeCompaction {
		write(c.putBatches("/rewritten/", batch, batch, valueSize), 0)
	}
	want, good := digest(), c.catchUp(c.Host("m1")).Header.Revision

	c.Ctl("del", prefix, "--prefix")
	c.Ctl("undo", prefix, "--to", fmt.Sprint(good), "--yes")

	c.requireKeys(prefix, batchKey(prefix, keys), keys)
	if digest() != want {
		c.t.Error("the keys differ from those that were deleted")
	}
}
