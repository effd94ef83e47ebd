package registry

import (
	"cmp"
	"slices"

	"github.com/musterhq/muster/internal/registry/consuldef"
)

// DefaultEndpoint returns the endpoint for a client that names no port, or nil if the instance has
// none. If some endpoints have the protocol proto, which may be empty, it chooses among those.
//
// It prefers the default port of a definition in Consul's format, then the ports named after the
// service, http, https and grpc, and then the first that is not auxiliary. If both protocols share
// the chosen name, it prefers TCP.
func (i *Instance) DefaultEndpoint(proto string) *Endpoint {
	if len(i.Endpoints) == 1 {
		return &i.Endpoints[0]
	}

	hasProto := slices.ContainsFunc(i.Endpoints, func(e Endpoint) bool { return e.Protocol() == proto })
	var best *Endpoint
	var bestRank int
	for k := range i.Endpoints {
		e := &i.Endpoints[k]
		if hasProto && e.Protocol() != proto {
			continue
		}
		switch rank := i.rank(k); {
		case best == nil, rank < bestRank:
			best, bestRank = e, rank
		case e.Name == best.Name && e.Protocol() == DefaultProto && best.Protocol() != DefaultProto:
			best = e
		}
	}
	return best
}

// rank orders the endpoints for DefaultEndpoint, which prefers lower values.
func (i *Instance) rank(k int) int {
	if k == 0 && consuldef.HasDefaultPort(i.Consul) { // such a port is stored first
		return -1
	}
	e, preferred := &i.Endpoints[k], []string{i.Svc, "http", "https", "grpc"}
	if n := slices.Index(preferred, e.Name); n >= 0 {
		return n
	}
	if e.IsAuxiliary() {
		return len(preferred) + 1
	}
	return len(preferred)
}

// IsAuxiliary reports whether the endpoint's name says that it is not for the service's callers.
func (e *Endpoint) IsAuxiliary() bool { return e.Name == "metrics" || e.Name == "admin" }

// Protocol returns Proto, or DefaultProto if none is set.
func (e *Endpoint) Protocol() string { return cmp.Or(e.Proto, DefaultProto) }
