package agent

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"slices"
	"sync/atomic"
	"time"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/registrar"
	"github.com/musterhq/muster/sdk"
)

const (
	clashPoll    = 2 * time.Second
	clashTimeout = 30 * time.Second
	rescanAfter  = time.Minute // delay after a failed scan
)

// clashDetector detects when another host registers services under this agent's node name. It looks
// for a lease that is still being renewed and whose instances all have addresses of other hosts.
// The addresses must be checked because several registrars on one host may share the node name,
// each with its own lease.
type clashDetector struct {
	registrar *registrar.Registrar
	client    *sdk.Client
	catalog   *atomic.Pointer[catalog.Catalog]
	log       *slog.Logger
	// If mayScan is set, the detector may read the node's instances from the cluster once. It needs
	// to do so if the agent does not cache the registry.
	mayScan bool
	remedy  string

	scanAt   time.Time
	scanned  []registry.Ref
	suspects map[int64]suspectLease
	problem  atomic.Pointer[string]
}

type suspectLease struct {
	remaining time.Duration
	renewed   bool
}

func (d *clashDetector) run(ctx context.Context) error {
	for retry.Sleep(ctx, clashPoll) {
		d.check(ctx)
	}
	return nil
}

// check updates d.problem. It changes nothing while the cluster cannot be read.
func (d *clashDetector) check(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, clashTimeout)
	defer cancel()
	node, own := d.registrar.Config().Node.Name, d.registrar.Status().Lease
	if own == 0 {
		return
	}
	records, err := d.nodeRecords(ctx, node, own)
	if err != nil {
		return
	}
	records = slices.DeleteFunc(records, func(r registry.Record) bool {
		return r.Lease == 0 || r.Lease == own || r.Instance.Owner != node
	})
	suspects, problem := map[int64]suspectLease{}, ""
	remote := d.remoteLeases(records)
	for _, lease := range slices.Sorted(maps.Keys(remote)) {
		s := d.suspects[lease]
		// An unrenewed lease may belong to this host's previous process, so wait for a renewal.
		if !s.renewed {
			info, err := d.client.TimeToLive(ctx, lease, false)
			if errors.Is(err, sdk.ErrLeaseNotFound) {
				continue
			}
			s = suspectLease{info.Remaining, err == nil && s.remaining > 0 && info.Remaining >= s.remaining}
		}
		suspects[lease] = s
		if s.renewed && problem == "" {
			problem = fmt.Sprintf("another host, at %s, also uses the node name %q: %s", remote[lease], node, d.remedy)
		}
	}
	d.suspects = suspects
	if old := d.problem.Swap(&problem); problem != "" && (old == nil || *old != problem) {
		d.log.Error("two hosts have the same node name", "problem", problem)
	}
}

// nodeRecords returns the instances that are registered for the node under leases other than own.
// If the agent does not cache the registry, the detector scans the registry only once, and
// afterwards tracks only the instances that it found. If two hosts then have the same name, only
// the host that started later reports the clash.
func (d *clashDetector) nodeRecords(
	ctx context.Context, node string, own int64,
) (records []registry.Record, err error) {
	if c := d.catalog.Load(); c != nil {
		snapshot := knowingNode(c, node)
		if snapshot == nil || c.Staleness() > 0 {
			return nil, errNotSynced
		}
		return foreignRecords(snapshot, node, own), nil
	}
	if d.mayScan && !time.Now().Before(d.scanAt) {
		records, err = scanNode(ctx, d.client, node, own)
		d.mayScan, d.scanAt = err != nil && !errors.Is(err, sdk.ErrPermissionDenied), time.Now().Add(rescanAfter)
		for _, r := range records {
			d.scanned = append(d.scanned, r.Instance.Ref())
		}
		return records, err
	}
	if len(d.suspects) == 0 {
		return nil, nil
	}
	found, err := registry.New(registry.Config{Store: d.client, Workers: true}).Fetch(ctx, d.scanned...)
	return slices.Collect(maps.Values(found)), err
}

// scanNode reads the node's instances under leases other than own. It reads the whole registry only
// from etcd, which is unable to select them.
func scanNode(ctx context.Context, client *sdk.Client, node string, own int64) ([]registry.Record, error) {
	c, err := catalog.Open(ctx, catalog.Config{Client: client, Follow: catalog.FollowUsed, NoStaleStart: true})
	if err != nil {
		return nil, err
	}
	defer func() { _ = c.Close() }() // never fails
	if _, err := c.WaitSynced(ctx); err != nil {
		return nil, errors.Join(err, c.Err())
	}
	topic := catalog.NodeTopic("", node)
	snapshot, err := c.Require(ctx, topic)
	if err != nil {
		return nil, errors.Join(err, c.Following().Refused[topic])
	}
	return foreignRecords(snapshot, node, own), nil
}

// foreignRecords returns the node's instances under leases other than own.
func foreignRecords(snapshot *catalog.Snapshot, node string, own int64) (records []registry.Record) {
	for _, v := range slices.Concat(snapshot.Node(node), snapshot.NodeWorkers(node)) {
		if v.Lease != own {
			records = append(records, registry.Record{Instance: v.Instance, Lease: v.Lease})
		}
	}
	return records
}

// remoteLeases finds the leases that have no instance at an address of this host. It maps each such
// lease to the address of one of its instances.
func (d *clashDetector) remoteLeases(records []registry.Record) map[int64]string {
	if len(records) == 0 {
		return nil
	}
	local := localAddresses(d.registrar)
	remote := map[int64]string{}
	for _, r := range records {
		remote[r.Lease] = max(remote[r.Lease], addressOf(&r.Instance))
	}
	for _, r := range records {
		if local[addressOf(&r.Instance)] {
			delete(remote, r.Lease)
		}
	}
	return remote
}

// localAddresses returns the addresses of this host's interfaces, node and services.
func localAddresses(r *registrar.Registrar) map[string]bool {
	local := map[string]bool{r.Config().Node.Addr: true, "localhost": true}
	for _, s := range r.Services() {
		local[addressOf(&s.Instance)] = true
	}
	interfaces, _ := net.InterfaceAddrs() // on error, only the services' addresses count as local
	for _, addr := range interfaces {
		if network, ok := addr.(*net.IPNet); ok {
			local[network.IP.String()] = true
		}
	}
	return local
}

func addressOf(in *registry.Instance) string {
	if len(in.Endpoints) > 0 {
		return in.Endpoints[0].Addr
	}
	return in.Addr
}
