// Package discovery is the service registry's vocabulary and its writer: what a service, an instance, an endpoint, a
// check and a health record are, how they are named and stored under /muster/v1/, what is refused, and a Registry that
// puts them into the store in batches.
//
// # Types
//
//   - Instance, Endpoint, Locality: one running copy of a service and where it listens. Service: a service's policy.
//   - Health, Status, State: what checks say, what the instance says of itself. Effective merges them.
//   - Override: an operator's decision about an instance, which no restart of its registrar undoes.
//   - Note: who removed something by hand, and why, as what is gone can't say it.
//   - Check: the definition of one health check (package probe runs it).
//   - Ref and the key functions: the layout of the key space.
//   - Registry: Register, Deregister, Fetch, List over a Store.
//   - Reach: the address under which others reach this machine.
//   - Announcement: an instance that Announce keeps registered for as long as a program runs.
//
// # Stored form
//
//	/muster/v1/svc/<ns>/<svc>           Service    no lease, the operator's
//	/muster/v1/inst/<ns>/<svc>/<id>     Instance   the registrar's lease
//	/muster/v1/health/<ns>/<svc>/<id>   Health     the same lease, written on transitions only
//	/muster/v1/ovr/<ns>/<svc>/<id>      Override   a lease of its own, which ends it
//	/muster/v1/ovr-node/<node>          Override   likewise, of all that runs on a host
//	/muster/v1/note/<ns>/<svc>/<id>     Note       who removed it, or its override, by hand; a month's lease
//	/muster/v1/note-node/<node>         Note       likewise, of a host's override
//	/muster/v1/held/<ns>/<svc>/<id>/<lease>        the registrar's lease: it has registered this, see Registry.Lost
//	/muster/v1/suspect/<lease>                     written by the core: the lease has run out and is kept
//
// Health stands apart from the instance so that flapping rewrites sixty bytes and not the whole record. An instance whose
// checks have not passed yet is there as well, as STARTING: it gets no traffic, and its health's reason tells everybody
// what it waits for. It never replaces the record of an earlier registrar that still serves. Values are JSON
// that protojson would accept for the proto3 messages that these types stand for: field names in their
// original form (warn_weight; the lowerCamel form is read too), zero values left out, 64-bit numbers read as numbers or
// strings and written as numbers, null meaning absent, enums by name. The first byte tells the form: '{' is JSON, 0x00
// is reserved for the binary form, which this release refuses by name.
//
// A worker, which is an instance without a port, is the one exception: its endpoints are the string "none", so that earlier releases
// skip it. Label and LocalID map free-text names to the labels that keys need.
//
// Invariant: a field this release doesn't know survives decoding and encoding again, at every level (Instance, Endpoint,
// Locality, Service, Health, Override), so an older registrar can't strip what a newer tool wrote.
//
// # A full store
//
// When the quota is used up, members refuse new instances but still store health, changes to registered instances, and
// overrides. If even that is refused, a failure or a drain deletes the instance instead: see ErrRemoved.
//
// # Concurrency
//
// All types but Registry and Announcement are plain values. These two may be used from any goroutine.
//
// # Refusals
//
// Validate refuses names that aren't one lower-case LDH label, reserved names (they'd be ambiguous in DNS), names whose
// longest DNS form would exceed 253 octets, unspecified addresses, and anything past the limits in validate.go. Each error
// is a *FieldError: it names the field, the problem and the remedy.
package discovery
