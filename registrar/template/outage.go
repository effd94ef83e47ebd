package template

import (
	"slices"

	"github.com/musterhq/muster/discovery/catalog"
)

// During an outage an existing file is left unchanged, because it may be newer than the cache. The
// exception is a file with a service that this host's own checks have changed, or changed back.

// mayFollowChecks reports whether this host's checks could change the file.
func (w *worker) mayFollowChecks(snap *catalog.Snapshot) bool {
	return w.amended || len(snap.Amended()) > 0
}

// readsAmended reports whether the template has read a service that this host's checks have changed.
func (p *pass) readsAmended() bool {
	return slices.ContainsFunc(p.snap.Amended(), func(n catalog.ServiceName) bool { return p.readAll || p.read[n] })
}
