package consulview

import (
	"context"
	"time"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/registrar"
)

// addressTimeout limits the search for this host's address, which may ask a local member.
const addressTimeout = time.Second

// OwnAddress returns the address of the registrar's host. The host's record in snap is only a
// fallback, because it may not be written yet, or be that of an earlier host with the same name.
func OwnAddress(ctx context.Context, r *registrar.Registrar, snap *catalog.Snapshot) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, addressTimeout)
	defer cancel()
	address, err := r.NodeAddr(ctx)
	if h, recorded := snap.Host(r.Config().Node.Name); err != nil && recorded {
		return h.Addr, nil
	}
	return address, err
}
