package cache

func (c *Cache) FileErrorForTest() error { return c.feed.FileError() }

// DiskFullForTest acts as if a write had just failed for lack of space.
func (c *Cache) DiskFullForTest() {
	d := c.feed.file
	d.busy <- struct{}{}
	defer d.unlock()
	d.makeRoom()
}
