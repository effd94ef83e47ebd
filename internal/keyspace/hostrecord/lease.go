package hostrecord

import "context"

// A Lease holds the part of a registrar's state that is needed to write the host record.
type Lease struct {
	ID       int64 // 0 if the registrar holds no lease
	Renewals int   // increases each time a lease is granted or renewed
	Failing  bool  // the lease's renewal is overdue, because calls to the cluster fail
	Draining bool  // the registrar is draining
	Addr     string
	Epoch    uint64 // the epoch of the registrar's instances
	// NodeChanges increases each time a node check is set or changes its status.
	NodeChanges int64
	// FormerNode is set if the host's previous process had another node name. FormerID is the lease
	// of that process.
	FormerNode string
	FormerID   int64
	// Revisions holds the revisions of the host's keys, as reported by the last renewal.
	Revisions Revisions
}

// Revisions holds the modification revisions of a host's keys. A revision is 0 if the key is
// missing, and -1 if the agent may not read it.
type Revisions struct {
	Known           bool // false if the member does not report revisions
	Record, Address int64
}

type observerKey struct{}

// WithLeaseObserver returns a context for registrar.Open. That registrar holds a lease even while
// it has no services, and calls observe after each round of its work. observe must not block.
func WithLeaseObserver(ctx context.Context, observe func(Lease)) context.Context {
	return context.WithValue(ctx, observerKey{}, observe)
}

// LeaseObserver returns the function that was passed to [WithLeaseObserver], or nil.
func LeaseObserver(ctx context.Context) func(Lease) {
	observe, _ := ctx.Value(observerKey{}).(func(Lease))
	return observe
}

type keyKey struct{}

// WithKey returns a context for registrar.Open. That registrar moves its instances to a new lease
// when the result of key changes, because the cluster removes what a host's former key registered.
func WithKey(ctx context.Context, key func() string) context.Context {
	return context.WithValue(ctx, keyKey{}, key)
}

// Key returns the function that was passed to [WithKey], or nil.
func Key(ctx context.Context) func() string {
	key, _ := ctx.Value(keyKey{}).(func() string)
	return key
}
