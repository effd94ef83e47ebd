package dialopt

import "context"

type resumeKey struct{}

// WithResume returns a context whose watches call resume when their stream fails. If it returns a
// context, the watch continues at once on a stream with that context. It lets an interceptor end a
// stream without ending the watch.
func WithResume(ctx context.Context, resume func(context.Context, error) context.Context) context.Context {
	return context.WithValue(ctx, resumeKey{}, resume)
}

// Resume calls the function of WithResume. It returns nil if there is none.
func Resume(ctx context.Context, err error) context.Context {
	if resume, ok := ctx.Value(resumeKey{}).(func(context.Context, error) context.Context); ok {
		return resume(ctx, err)
	}
	return nil
}
