package consul

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"slices"
	"strings"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/discovery/probe"
	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/internal/limit/fairshare"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/consuldef"
	"github.com/musterhq/muster/internal/registry/consulnode"
	"github.com/musterhq/muster/registrar/internal/consulview"
	"github.com/musterhq/muster/sdk"
)

// storedNode returns the name of this agent's node in the registry.
func (a *API) storedNode() string { return a.cfg.Registrar.Config().Node.Name }

// nodeName returns the name of this agent's node as Consul's clients know it.
func (a *API) nodeName() string { return cmp.Or(a.cfg.NodeName, a.storedNode()) }

// nodeMeta returns the metadata of this agent's node. It is empty for a caller that may not read the
// node's record.
func (a *API) nodeMeta(r *request) map[string]string {
	l := a.cfg.Registrar.Config().Node.Locality
	meta := consulnode.Meta(l.Region, l.Zone, l.Labels)
	if len(meta) > 0 && a.cfg.MayRead(r.Context(), a.nodeKey()) != nil {
		clear(meta)
	}
	return meta
}

// A member is an agent as Consul's gossip shows it.
type member struct {
	Name, Addr                            string
	Port                                  int // always 0, because agents do not gossip
	Tags                                  map[string]string
	Status                                int
	ProtocolMin, ProtocolMax, ProtocolCur int
	DelegateMin, DelegateMax, DelegateCur int
}

// The values of member.Status.
const (
	memberAlive  = 1
	memberFailed = 4
)

// members lists the local data centre's nodes, except for external ones.
func (a *API) members(r *request) error {
	wan, err := r.flag("wan")
	if err != nil {
		return err
	}
	if wan { // only Consul's servers join the WAN pool
		return r.reply([]member{})
	}
	r.query.Del("dc") // as on Consul's other agent routes
	return a.lookup(r, read{topic{kind: allHealth}, everything, func(s selection) (any, error) {
		var members []member
		for _, n := range consulview.Nodes(s.WithHosts(s.All(""))) {
			status, hasAgent := consulnode.CheckStatus(s.Snapshot, n.Node, consulnode.Serf)
			// An external node may have a stored check with that ID.
			if h, _ := s.Snapshot.Host(consulnode.Label(n.Node)); !hasAgent || consulnode.Details(h).External {
				continue
			}
			m := member{
				Name: n.Node, Addr: n.Address, Status: memberAlive, ProtocolMin: 1, ProtocolMax: 5, ProtocolCur: 2, DelegateMin: 2, DelegateMax: 5, DelegateCur: 4,
				Tags: map[string]string{"build": apiVersion + ":muster", "dc": s.DC, "id": n.ID, "role": "node", "segment": "", "vsn": "2", "vsn_min": "2", "vsn_max": "3"},
			}
			if status != registry.StatusPassing {
				m.Status = memberFailed
			}
			members = append(members, m)
		}
		return filtered(r, members)
	}})
}

// nodeMaintenance serves /v1/agent/maintenance.
func (a *API) nodeMaintenance(r *request) error {
	enable, err := r.flag("enable")
	if err != nil || r.query.Get("enable") == "" {
		return badRequest("Missing value for enable: add ?enable=true or ?enable=false")
	}
	return a.setMaintenance(r, enable)
}

// setMaintenance begins or ends the maintenance that `muster ctl node` manages too. As in Consul, a
// maintenance that has begun keeps its reason. An operator's drain does not count as maintenance,
// and goes on after it.
func (a *API) setMaintenance(r *request, enable bool) error {
	node := a.storedNode()
	ctx, cancel := context.WithTimeout(r.Context(), catalogWriteTimeout)
	defer cancel()
	if err := a.cfg.MayWrite(ctx, registry.NodeOverrideKey(node)); err != nil {
		return a.nameGrants(err)
	}
	if err := a.takeOverOnNode(r, consuldef.KindMaintenance, ""); err != nil {
		return err
	}

	client := a.cfg.Client
	if a.cfg.MaintenanceClient != nil {
		client = a.cfg.MaintenanceClient(ctx)
	}
	var rev int64
	var err error
	by := probe.Clip(cmp.Or(fairshare.User(ctx), "Consul's API"), registry.MaxText)
	if enable {
		reason := probe.Clip(strings.ToValidUTF8(r.query.Get("reason"), ""), registry.MaxText)
		rev, err = registry.BeginNodeMaintenance(ctx, client, node, by, reason)
	} else {
		rev, err = registry.EndNodeMaintenance(ctx, client, node, by)
	}
	if err == nil {
		a.awaitRevision(ctx, rev)
	} else if client == a.cfg.Client {
		err = a.nameGrants(err)
	}
	return err
}

// nameGrants replaces a denial with the grants that the maintenance of this agent's node needs.
func (a *API) nameGrants(err error) error {
	if !errors.Is(err, sdk.ErrPermissionDenied) {
		return err
	}
	return statusError(http.StatusForbidden, "Permission denied: for maintenance, a local role needs "+
		"'muster ctl role grant-permission ROLE readwrite --prefix %[1]s', which covers only its own host "+
		"unless a user has that role; a user needs readwrite on %[1]s%[3]s and %[2]s%[3]s",
		keyspace.NodeOverrides, keyspace.NodeNotes, a.storedNode())
}

// localMaintenance returns the reason for the maintenance of this agent's node, and reports whether
// the agent knows of one.
func (a *API) localMaintenance(ctx context.Context) (reason string, ok bool) {
	node, snap := a.storedNode(), a.cfg.Catalog.Snapshot()
	if snap == nil {
		return "", false
	}
	if topic := catalog.NodeTopic("", node); !snap.Knows(topic) {
		ctx, cancel := context.WithTimeout(ctx, fetchTimeout)
		defer cancel()
		var err error
		if snap, err = a.cfg.Catalog.Require(ctx, topic); err != nil {
			return "", false
		}
	}
	if h, _ := snap.Host(node); consulnode.Details(h).Maintenance != nil {
		return *consulnode.Details(h).Maintenance, true
	}
	// The node may have no record.
	instances := consulnode.Instances(snap, node)
	if k := slices.IndexFunc(instances, func(i *catalog.InstanceView) bool { _, ok := consulview.MaintenanceOf(i); return ok }); k >= 0 {
		return consulview.MaintenanceOf(instances[k])
	}
	return "", false
}

// awaitRevision waits briefly until lookups show the store's revision rev, so that clients read
// their own writes.
func (a *API) awaitRevision(ctx context.Context, rev int64) {
	ctx, cancel := context.WithTimeout(ctx, storeTimeout)
	defer cancel()
	if a.cfg.Catalog.Await(ctx, rev) == nil {
		a.cfg.Catalog.Settled(func(*catalog.Snapshot) {}) // until the indexes have the snapshot too
	}
}
