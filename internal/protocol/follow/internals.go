package follow

import "context"

// Catalog gives the hub the parts of package discovery/catalog that are not in its public API. That
// package sets the fields when it is initialized. It imports this one, so its types appear as any.
var Catalog struct {
	// Settled calls fn with the *Snapshot of a *Catalog, at a moment when OnChange has reported
	// exactly the changes in that snapshot.
	Settled func(catalog any, fn func(snapshot any))
	// AwaitLinks is like Catalog.Await, for the replicas of other data centres.
	AwaitLinks func(ctx context.Context, catalog any, rev int64) error
	// Replica returns the *Snapshot and the *linkstate.Cursor of a Link, even an unusable one.
	Replica func(link any) (snapshot, cursor any)
	// PolicyRev returns the revision of the policy of a *ServiceView.
	PolicyRev func(service any) int64
	// Contact returns the fields of the same names for the Record of an *InstanceView.
	Contact func(instance any) (registered, suspected int64, early bool)
}
