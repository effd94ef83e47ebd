// Package registry defines the records of the service registry, their validation and their layout
// under /muster/v1/. It also reads and writes them.
//
// Package discovery is the users' interface to it. The packages below that one copy the registry,
// check health, balance calls, serve the registry over HTTP and replicate it. All are clients of the
// core.
//
// # Types
//
//   - [Instance] is one running copy of a service, and [Service] is the policy of a service.
//   - [Health] holds check results and [State] the lifecycle state. [Effective] merges them into
//     one [Status].
//   - [Override] is an operator's drain, maintenance or weight setting. It survives registrar
//     restarts.
//   - [Note] records the author and reason of a manual removal.
//   - [Check] defines a health check, which package probe runs.
//   - [Ref] names an instance and builds its keys.
//   - [Registry] registers, deregisters and lists instances in batches.
//   - [Reach] finds the address at which other hosts can reach this machine.
//
// # Stored form
//
//	/muster/v1/svc/<ns>/<svc>           Service    no lease; set by an operator
//	/muster/v1/inst/<ns>/<svc>/<id>     Instance   the registrar's lease
//	/muster/v1/health/<ns>/<svc>/<id>   Health     the same lease, written on transitions only
//	/muster/v1/ovr/<ns>/<svc>/<id>      Override   its own lease, which limits its duration
//	/muster/v1/ovr-node/<node>          Override   the same, for all instances on a host
//	/muster/v1/note/<ns>/<svc>/<id>     Note       a manual removal; 30-day lease
//	/muster/v1/note-node/<node>         Note       the same, for a host's override
//	/muster/v1/held/<ns>/<svc>/<id>/<lease>        the registrar's lease; see Registry.Lost
//	/muster/v1/node/<node>                         no lease; the host's address, from its agent
//	/muster/v1/suspect/<lease>                     written by members if its holder is silent
//
// Health has its own key so that a flapping check rewrites about sixty bytes instead of the whole
// record. An instance whose checks have not passed yet is stored as STARTING. It gets no traffic,
// and the reason in its health record says what it is waiting for. It never replaces a serving
// record that an earlier registrar wrote.
//
// Values are JSON that protojson would accept for the proto3 messages that correspond to these
// types: field names in their original form (warn_weight; the lowerCamel form is read too), zero
// values left out, 64-bit numbers read as numbers or strings and written as numbers, null meaning
// absent, enums by name. The first byte selects the format: '{' is JSON, and 0x00 is reserved for a
// binary format that this release rejects.
//
// A worker, which is an instance without a port, is the one exception to protojson compatibility:
// its endpoints field is the string "none". Label and LocalID map free-text names to the DNS labels
// that keys consist of.
//
// Unknown fields survive decoding and re-encoding at every level (Instance, Endpoint, Locality,
// Service, Health, Override), so an older registrar cannot strip fields that a newer tool wrote.
//
// # A full store
//
// When the quota is used up, members refuse new instances but still store health, changes to
// registered instances, and overrides. If even those writes are refused, an instance that fails or
// is drained is deleted instead: see ErrRemoved.
//
// # Concurrency
//
// A Registry is safe for concurrent use. The record types are plain values.
//
// # Validation
//
// Validate rejects names that are not a single lower-case DNS label, reserved names (which would be
// ambiguous in DNS), names whose longest DNS form would exceed 253 octets, unspecified addresses,
// and values above the Max constants. Each error is a [*FieldError] that names the field, the
// problem and the remedy.
package registry
