// Package registrar keeps a host's services registered. It runs their checks, holds one lease, and reconciles the store with what the
// configuration, the sources and the checks say, however often the cluster goes away.
//
// # Types
//
//   - Config lists services. Parse reads it from YAML, and Validate names what is wrong.
//   - Registrar does the work. Reload replaces the configuration, and Set the services of one source (see package source). Drain takes the
//     instances out of traffic. Close deregisters them, and Abandon leaves them to the next process.
//   - Trust limits what a service's checks may do, by where the service comes from.
//   - Store is what the registrar needs of the cluster. NewStore makes one from an sdk.Client.
//
// # How it works
//
// sources.go merges the configuration and the sources into definitions. desired.go computes what should be stored from those and
// the checks' states, and plan.go the difference to what is stored; both are pure. One goroutine (agent.go) applies the difference
// after each change, after a reconnect, and every 60 s. It renews the lease at a third of its TTL ±10 % and then asks which keys the
// lease holds, so a lost lease or a deleted key is repaired within one renewal. It retries failures for ever, with jittered backoff of
// at most a third of the TTL. It takes no lease until there is a service.
//
// An instance with checks is STARTING until all have passed once, and its health says what it waits for. Health is written when a
// status changes, at most once a second.
//
// An instance that the store rejects is retried alone and listed in Status.Problems (reject.go). If
// the rejected write was a failure, a drain or a new address, the instance is deregistered instead.
//
// A restarted registrar adopts the lease in lease.file, unless the file was copied or belongs to
// another history (lease.go). An adopted instance stays as it is stored until its source has called
// Set and its checks have decided. Ttl checks keep their reports and deadlines (reports.go).
//
// If two registrars have the same node name, the later one takes each instance over once its checks pass there. The earlier one logs
// that, and looks every few seconds whether the instances are free again.
//
// The default address is the one that reaches the cluster. It is loopback only if the whole cluster is on loopback (addr.go).
//
// # Invariants
//
// A process renews one lease. It writes the lease file before the first key, and goes on if that
// fails. The registrar changes only keys of its lease, or of an earlier process of the same owner.
// Reload and Set take effect wholly or not at all. Drain and Close wait only a few seconds for a
// silent store.
//
// # Concurrency
//
// A Registrar's methods may be called from any goroutine. The lock defining is taken before mu, and is held while checks stop, so a
// probe must never wait for a call of Set, Vet or Reload.
//
// # Refusals
//
// Parse refuses unknown and unsupported fields by name. The API listens only on loopback and Unix sockets.
package registrar
