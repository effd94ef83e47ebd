// Package registrar, which may change in any release, keeps a host's services registered. It runs
// their health checks, holds one lease, and updates the store to match the configuration, the
// sources of services and the check results. It keeps doing so through any number of cluster
// outages.
//
// The packages in this directory find a host's services, serve Consul's API to them, and render
// templates. The program around them is the agent, in cmd/internal/agent.
//
// # Types
//
//   - [Config] lists the services. [Parse] reads it from YAML, and [Config.Validate] checks it.
//   - [Registrar] does the work. Reload replaces the configuration, and Set replaces the services
//     of one source (see package source). Drain takes the instances out of traffic. Close
//     deregisters them, and Abandon leaves them for the next process to adopt.
//   - [NodeCheckConfig] describes a check that counts for all of the host's instances.
//   - [Trust] limits a service's checks according to where the service was defined.
//   - [Store] is the registrar's interface to the cluster. [NewStore] wraps an sdk.Client.
//
// # How it works
//
// The registrar merges the configuration and the sources into definitions (sources.go). Pure
// functions compute the desired state from the definitions and check results (desired.go), and then
// its difference from the stored state (plan.go). One goroutine applies that difference after each
// change, after a reconnect, and every 60 seconds (reconcile.go). It renews the lease at a third of its
// TTL ±10 % and then lists the lease's keys, so a lost lease or a deleted key is repaired within
// one renewal. It skips the listing and the periodic pass if the member's response to the renewal
// shows that no key has changed (audit.go). It retries failures indefinitely, with a jittered
// backoff of at most a third of the TTL. No lease is granted until there is a service, except
// in `muster agent` (host.go).
//
// That goroutine's state has three parts:
//
//   - The reconciler decides what to read and write, and when (reconciler.go).
//   - Its leaseHolder obtains and renews the lease, and writes the lease file (lease.go). It does
//     not refer to the reconciler. It returns an event when a lease is granted, adopted, lost,
//     shared or replaced, and the reconciler applies that to the instances (transition.go).
//   - Its instanceTable has one entry for each instance, which ends once nothing is left to
//     remember about the instance (instances.go).
//
// An instance with checks is STARTING until all of them have passed once; its health record gives
// the reason. It becomes CRITICAL instead if a check is stuck (see probe.State). Health is written
// when a status changes, at most once per second.
//
// An instance that the store rejects is retried separately and listed in Status.Problems
// (reject.go). If the rejected write was to record a failed check, a drain or a new address, the
// instance is deregistered instead.
//
// A restarted registrar adopts the lease in lease.file, unless the file was copied or the cluster
// has since been restored or replaced (lease.go). An adopted instance is left unchanged until its
// source has called Set and its checks have decided. TTL checks keep their reports and deadlines
// (reports.go).
//
// If two registrars have the same node name, the newer one takes over each instance once its own
// checks of that instance pass. The older one logs this and checks every few seconds whether the
// instances are free again. If the newer one's checks fail, it takes over once the older one has
// missed a renewal of its lease (previous.go). So does a newer one whose lease file was copied, if its
// instances have other addresses (clone.go). Copies of a service on different ports can instead get
// different IDs (copies.go).
//
// The default address is the local address of the route to the cluster. It is a loopback address
// only if the whole cluster is on loopback (addr.go).
//
// # Invariants
//
// A process renews one lease. It writes the lease file before the first key, but continues if the
// file cannot be written. The registrar changes only keys that are attached to its own lease or
// that an earlier process of the same owner wrote. Reload and Set are atomic. Drain and Close wait
// only a few seconds for an unresponsive store.
//
// # Concurrency
//
// A Registrar is safe for concurrent use. Registrar.defining is locked before Registrar.mu and is
// held while checks stop, so a probe must never wait for a call of Set, Vet or Reload.
//
// # Limits
//
// Parse reports unknown and unsupported fields by name. The API listens only on loopback addresses
// and Unix sockets.
package registrar
