package linkstate

import "context"

// Identities holds the names under which a link is enrolled in its two clusters. A name is empty if
// the link has other credentials there.
type Identities struct{ Local, Source string }

type identitiesKey struct{}

// WithIdentities returns a context for link.Run, whose errors then have the remedies for an
// enrolled link.
func WithIdentities(ctx context.Context, ids Identities) context.Context {
	return context.WithValue(ctx, identitiesKey{}, ids)
}

// IdentitiesFrom returns the value that was passed to WithIdentities, if any.
func IdentitiesFrom(ctx context.Context) Identities {
	ids, _ := ctx.Value(identitiesKey{}).(Identities)
	return ids
}
