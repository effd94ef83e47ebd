package cache

func (c *Cache) FileErrorForTest() error { return c.feed.FileError() }
