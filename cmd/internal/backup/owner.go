package backup

import (
	"errors"
	"fmt"

	"github.com/musterhq/muster/core/archive"
)

// ErrForeignArchive means that the destination holds backups, but none of the runner's cluster.
var ErrForeignArchive = errors.New("holds only the backups of another cluster")

// mayWrite reports whether the runner may add to the archive that c lists, and otherwise ends the
// runner. An archive that another cluster has also written is accepted, or one mistake would end the
// backups of the cluster that made none. c may be nil.
func (r *runner) mayWrite(c *archive.Catalog) bool {
	if c == nil || !c.HoldsOnlyOthers(r.history()) {
		return true
	}

	r.abort(fatalError{fmt.Errorf("%v %w: check --endpoints and the credentials; "+
		"to back up this cluster, give it its own archive with another --to", r.cfg.Store, ErrForeignArchive)})
	return false
}
