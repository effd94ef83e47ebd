package httpapi

import (
	"context"
	"errors"
	"net/http"
	"slices"
	"strings"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/base/httpx"
	"github.com/musterhq/muster/internal/client/httpstatus"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/forget"
	"github.com/musterhq/muster/sdk"
)

// forgetStore returns Config.Client if it has the methods that forgetting needs.
func (a *API) forgetStore() (forget.Store, error) {
	store, ok := a.cfg.Client.(forget.Store)
	if !ok {
		return nil, httpx.Errorf(http.StatusNotImplemented, "this server cannot inspect leases: send the request to a member or an agent")
	}
	return store, nil
}

// forgetNode deletes the records of a host that is lost or has left.
func (a *API) forgetNode(w http.ResponseWriter, q *http.Request) error {
	node := pathNode(q)
	if node == "" || registry.Label(node) != node {
		return httpx.Errorf(http.StatusBadRequest, "%.80q is not a node name: GET /v1/nodes lists the names", node)
	}
	store, err := a.forgetStore()
	if err != nil {
		return err
	}
	// The host's instances reveal a running agent that writes no host record.
	instances, err := a.instancesOn(q.Context(), store, node)
	if err == nil {
		_, err = forget.Host(q.Context(), store, node, instances...)
	}
	if err != nil {
		return explainDenial(err, hostrecord.HostPrefix, hostrecord.AddressPrefix, hostrecord.VanishedPrefix)
	}
	w.WriteHeader(http.StatusNoContent)
	return nil
}

// instancesOn returns the instances and workers of a node that the caller wants to forget.
func (a *API) instancesOn(ctx context.Context, store forget.Store, node string) ([]*catalog.InstanceView, error) {
	// Forgetting begins with this read. A caller who may not make it must not cause a subscription.
	if _, err := store.Txn(ctx, sdk.Txn{Then: []sdk.Op{sdk.OpGet(hostrecord.HostKey(node))}}); err != nil {
		return nil, err
	}
	a.syncSource(ctx)
	s, err := a.require(ctx, catalog.NodeTopic("", node))
	if err != nil || s == nil {
		return nil, err
	}
	return slices.Concat(s.Node(node), s.NodeWorkers(node)), nil
}

// forgetVanished deletes the record that a service has vanished.
func (a *API) forgetVanished(w http.ResponseWriter, q *http.Request) error {
	name, err := pathService(q)
	if err != nil {
		return err
	}
	store, err := a.forgetStore()
	if err != nil {
		return err
	}
	if _, err := forget.Service(q.Context(), store, name.NS, name.Name); err != nil {
		return explainDenial(err, hostrecord.VanishedPrefix)
	}
	w.WriteHeader(http.StatusNoContent)
	return nil
}

// explainDenial replaces a permission error with one that names the prefixes to grant. The usual
// remedy names the registry's prefix, which does not include these records.
func explainDenial(err error, prefixes ...string) error {
	if !errors.Is(err, sdk.ErrPermissionDenied) || httpstatus.ReasonedDenial(err) != "" {
		return err
	}
	grants := make([]string, len(prefixes))
	for i, prefix := range prefixes {
		grants[i] = "muster ctl role grant-permission ROLE readwrite " + prefix + " --prefix"
	}
	return httpx.Errorf(http.StatusForbidden, "permission denied: grant it with %s", strings.Join(grants, "; "))
}
