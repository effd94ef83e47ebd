package registrar

import (
	"github.com/musterhq/muster/discovery/probe"
	"github.com/musterhq/muster/internal/registry"
)

// maxSharedServices limits the total number of services that all users may register in one source.
// It is higher than the per-user limit maxServices, so that a new user can still register after
// other users have filled the source. Existing services are never evicted to make room.
const maxSharedServices = 4 * maxServices

// checkCount enforces the hard limits on the number of services in a source.
func checkCount(source string, services []ServiceConfig) error {
	if len(services) > maxSharedServices {
		return invalid("too many services (%d) from source %s: at most %d are allowed per user, and %d in total", len(services), source, maxServices, maxSharedServices)
	}
	counts := map[string]int{}
	for i := range services {
		counts[services[i].Registrant]++
	}
	for _, n := range counts {
		if n > maxServices {
			return invalid("too many services (%d) from source %s: at most %d are allowed", n, source, maxServices)
		}
	}
	return nil
}

// checkShares rejects a new service if the source is full and the user who registers the service
// would have more than an equal share of the source's services.
func checkShares(source string, old, next map[registry.Ref]ServiceConfig) error {
	if len(next) <= max(maxServices, len(old)) {
		return nil
	}
	counts := map[string]int{}
	for _, s := range next {
		counts[s.Registrant]++
	}
	share := max(1, maxServices/len(counts))
	for ref, s := range next {
		if _, had := old[ref]; !had && counts[s.Registrant] > share {
			return invalid("too many services (%d) from source %s: when the total exceeds %d, each of the %d users may register at most %d; deregister some of your services",
				len(next), source, maxServices, len(counts), share)
		}
	}
	return nil
}

func (r *Registrar) setRegistrants(defs map[registry.Ref]definition) {
	registrants := map[probe.Key]string{}
	for ref, d := range defs {
		for id, user := range d.definers {
			registrants[probe.Key{Instance: ref, Check: id}] = user
		}
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.mu.registrants = registrants
}

func (r *Registrar) registrantOf(k probe.Key) string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.mu.registrants[k]
}
