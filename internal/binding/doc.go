// Package binding decides which cluster a client belongs to.
//
// A [Binding] holds the [Identity] of one cluster and the endpoints where it was seen. Every SDK
// client has one. The agent's clients share one, which is kept in a file. When another cluster
// answers, the binding surveys all endpoints and either rejects that cluster or adopts it, as its
// [Policy] prescribes. Adoption ends the current [Epoch], and with it all sessions and watches.
//
// Missing identifiers never conflict with known ones. A binding that learns them, as it does when
// the members are upgraded, ends nothing. However, a member that has reported a history ID and
// later reports none belongs to another cluster: see [Binding.MissesHistory].
//
// All methods are safe for concurrent use.
package binding
