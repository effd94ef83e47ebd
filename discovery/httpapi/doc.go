// Package httpapi, which may change in any release, serves the registry over HTTP and JSON, so that
// programs without an SDK can register, look up and watch services.
//
//	curl -X PUT http://127.0.0.1:2379/v1/services/web/instances/web-1 \
//	     -d '{"endpoints":[{"name":"http","addr":"10.0.0.7","port":8080}],"ttl":15}'
//	curl http://127.0.0.1:2379/v1/services/web
//	curl -N -H 'Accept: text/event-stream' http://127.0.0.1:2379/v1/services/web
//
// [New] creates an [API], [API.Mount] adds its routes to a server, and [API.Changed] receives
// catalog changes. The OpenAPI document is generated from the body types (wire.go) and the route
// table (routes.go), so it always matches the code.
//
// # Leases
//
// Each registration is attached to a lease, and one lease can serve all registrations of a process.
// The response gives the TTL and the renewal interval. A renewal returns 404 if the client must
// register again, and 409 if another live program has taken over the instance. Marker keys on the
// lease (registry.Config.Held) let any member detect both cases. A renewal never recreates
// a lease or a registration. Changes to an instance that a registrar owns fail with 409.
//
// # Reads
//
// Lookups and streams are served from the member's in-memory catalog. The store is read only for a
// newer revision (min_rev) or an earlier one (a resumed stream). While the store is unreachable,
// the last state is served for up to Config.MaxStale, with its age in the Age header and in each
// event. The instances of long lists are encoded once for all callers with the same permissions
// (encoded.go).
//
// # Partial catalogs
//
// If the source follows only some topics (catalog.FollowUsed), a request that names services needs
// their topics, and a stream pins them. Any other list needs the whole registry. After checking the
// caller's permissions, the API waits up to a second for a new topic and then fails with 503. It
// never reports an unknown service as empty or missing.
//
// # Other data centres
//
// With ?dc=, a read is served from the replica of a linked data centre and needs permission for the
// replica's keys. Without ?dc=, a lookup follows the service's failover policy.
//
// # Streams
//
// A stream sends a snapshot followed by changes. An event ID is a revision, optionally combined
// with a hash of the cluster's history ID. A client that resumes on any member gets the changes
// since its last event or, if those cannot be determined, a snapshot with the reset field set. A
// change wakes only the streams of its service. Events are not queued: a slow client gets the
// difference between its last state and the current one.
//
// # Permissions
//
// Writes go through Config.Client with the request's context, which identifies the caller. Reads
// from memory are authorized by Config.Permit after the snapshot is taken, and again before each
// stream event. An instance's data comes from several keys, and a response includes only the fields
// whose keys the caller may read.
//
// An API is safe for concurrent use and needs no cleanup.
package httpapi
