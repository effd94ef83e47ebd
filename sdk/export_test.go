package sdk

import (
	"context"
	"time"
)

// NewBubbleSession is like NewSession, but the session reads its clock from package time, so that
// testing/synctest controls it.
func NewBubbleSession(ctx context.Context, c *Client, opts ...SessionOption) (*Session, error) {
	return newSession(ctx, c, c, c.log, since(time.Now()), opts)
}
