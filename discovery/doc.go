// Package discovery registers a Go program as an instance of a service.
//
//	return discovery.Serve(ctx, client, discovery.Instance{Svc: "web"}, listener, &http.Server{Handler: mux})
//
// [Serve] runs an HTTP or gRPC server, registers it, and stops it without losing a request.
//
// For other programs, [Announce] keeps an [Instance] registered until Close, also through outages.
// [AnnounceLeader] does so while the program leads an election. The [Announcement] reports the
// instance's health, and drains it before the program stops.
//
// To call a service or to find its addresses, use [github.com/musterhq/muster/discovery/balance].
package discovery
