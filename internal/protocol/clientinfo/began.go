package clientinfo

import (
	"context"
	"time"
)

type beganKey struct{}

// WithBeginning returns a context for a cache whose caller has been waiting for data since t.
func WithBeginning(ctx context.Context, t time.Time) context.Context {
	return context.WithValue(ctx, beganKey{}, t)
}

// Waited returns the time since that of WithBeginning, or 0.
func Waited(ctx context.Context) time.Duration {
	if t, ok := ctx.Value(beganKey{}).(time.Time); ok {
		return time.Since(t)
	}
	return 0
}
