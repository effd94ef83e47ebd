package httpapi

import (
	"fmt"
	"hash/fnv"
	"slices"

	"github.com/musterhq/muster/discovery/catalog"
)

// isAmended reports whether a service shows results of this host's checks that the store lacks. No
// revision describes such a service.
func isAmended(s *catalog.Snapshot, n catalog.ServiceName) bool {
	return s != nil && slices.Contains(s.Amended(), n)
}

// amendedSuffix returns the suffix for the ETag of an amended service.
func amendedSuffix(v *catalog.ServiceView) string {
	h := fnv.New32a()
	for _, i := range v.WithWorkers() {
		_, _ = fmt.Fprint(h, i.Status, i.Serving, i.Health) // cannot fail
	}
	return fmt.Sprintf("-own%x", h.Sum32())
}
