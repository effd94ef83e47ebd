package queue

// Remembered is how many items the consumer keeps in memory.
func (c *Consumer) Remembered() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return len(c.mu.items)
}
