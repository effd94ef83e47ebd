// Package discovery registers a Go program as an instance of a service.
//
//	a, err := discovery.Announce(ctx, client, discovery.Instance{
//		Svc: "web", Endpoints: []discovery.Endpoint{{Name: "http", Port: 8080}},
//	})
//	if err != nil {
//		return err
//	}
//	defer a.Close(ctx)
//
// [Announce] keeps an [Instance] registered until Close, also through outages of the cluster.
// [AnnounceLeader] does so while the program leads an election. The [Announcement] reports the
// instance's health, and drains it before the program stops.
//
// To call a service or to find its addresses, use [github.com/musterhq/muster/discovery/balance].
package discovery
