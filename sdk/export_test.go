package sdk

import (
	"context"
	"time"
)

// NewBubbleSession is NewSession with the clock of package time, which testing/synctest replaces.
func NewBubbleSession(ctx context.Context, c *Client, opts ...SessionOption) (*Session, error) {
	return newSession(ctx, c, c, c.log, since(time.Now()), opts)
}
