// Package binding decides which cluster a client belongs to.
//
// A [Binding] holds the [Identity] of one cluster and the endpoints where that cluster was seen.
// Every SDK client has a Binding. The agent's clients share one, which is kept in a file. When
// another cluster answers, the binding probes all endpoints (a survey). It then either rejects that
// cluster or adopts it, as the binding's [Policy] prescribes. Adoption ends the current [Epoch],
// and with it all sessions and watches.
//
// Some of the identifiers in an Identity may be unknown. An unknown identifier never conflicts with
// a known one. The epoch therefore continues when a binding learns an identifier, as it does when
// Muster replaces etcd. There is one exception: if a member has reported a history ID and later
// reports none, it belongs to another cluster. See [Binding.MissesHistory].
//
// All methods are safe for concurrent use.
package binding
