// Package httpapi is the registry over HTTP and JSON, for every language that has no SDK: who can send a request can
// register, look others up and follow them.
//
//	curl -X PUT http://127.0.0.1:2379/v1/services/web/instances/web-1 \
//	     -d '{"endpoints":[{"name":"http","addr":"10.0.0.7","port":8080}],"ttl":15}'
//	curl http://127.0.0.1:2379/v1/services/web
//	curl -N -H 'Accept: text/event-stream' http://127.0.0.1:2379/v1/services/web
//
// # Main types
//
//   - [API]: New makes one, Mount puts its routes on a server, Changed tells it what the catalog has seen.
//   - [Instance], [Registration], [Grant] …: the bodies (wire.go). The OpenAPI document is made of them and of the table
//     of routes (routes.go), so it can't say anything else than the code.
//
// # Who registers renews
//
// A registration hangs on a lease. Its answer says how long that lives and how often to renew it; a renewal that is
// answered 404 means: register again; 409 that another living program has registered the same since. Which registrations a
// lease should have is noted under it (discovery.RegistryConfig.Held), so any member can tell. Renewing never creates
// anything. One process needs one lease for all it registers. An instance that a registrar keeps is the registrar's: it is refused here with 409.
//
// # Reads
//
// Lookups and streams are answered from the member's catalog, from memory. What must be newer than that (min_rev), or
// as of an earlier revision (a stream that is resumed), is read from the store. While the store is out of reach the
// last state is served, with its age in the header Age and in each event, up to Config.MaxStale (stale.go).
//
// # Other data centres
//
// With ?dc= a read is answered from the copy of a linked data centre, and permissions are those of the copy's keys. Without it, a
// lookup follows the service's failover policy (far.go).
//
// # Streams
//
// A stream begins with a snapshot and goes on with changes. An event ID is a revision, with its history on request (position.go).
// A client that resumes at any member gets the changes since, or a snapshot marked reset if they cannot be determined.
// A service wakes only its own watchers. A slow one gets the difference to what it has, whatever happened in between:
// nothing queues up.
//
// # Permissions
//
// Writes go through Config.Client with the request's context, which carries its caller. Reads from memory are
// asked about with Config.Permit, after the state was taken that is to be told and anew before each event of a stream.
// What is known of an instance comes from several keys: the caller is told what he could read himself (sight.go).
//
// # Concurrency
//
// An API may be used from any goroutine and starts none.
package httpapi
