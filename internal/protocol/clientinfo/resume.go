package clientinfo

import (
	"context"
)

type resumeKey struct{}

// WithResume returns a context for a watch. When the watch's stream fails, the watch calls the
// function resume. If that function returns a context, the watch continues at once on a new stream
// with that context. This lets an interceptor end a stream without ending the watch.
func WithResume(ctx context.Context, resume func(context.Context, error) context.Context) context.Context {
	return context.WithValue(ctx, resumeKey{}, resume)
}

// Resume calls the function that WithResume stored in ctx. It returns nil if there is none.
func Resume(ctx context.Context, err error) context.Context {
	if resume, ok := ctx.Value(resumeKey{}).(func(context.Context, error) context.Context); ok {
		return resume(ctx, err)
	}
	return nil
}
