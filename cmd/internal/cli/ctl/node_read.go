package ctl

import (
	"context"
	"errors"
	"slices"
	"sync"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/client/paging"
	"github.com/musterhq/muster/internal/diagnosis/hosts"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/keyspace/suspicion"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/sdk"
)

// A hostReading holds the hosts as of one revision. It is read with etcd's API alone, so that the
// node commands also work through an agent and with etcd.
type hostReading struct {
	hosts.Source
	rev       int64
	instances []registry.Record // including workers
	// instancesErr and recordsErr are set if the user may not read the instances or the records.
	instancesErr, recordsErr error
}

// readHosts reads the instances and the record of one host, or of all hosts if node is empty. It
// fails for lack of permission only if the user may read neither.
func readHosts(ctx context.Context, c *sdk.Client, node string) (r hostReading, err error) {
	r.instances, r.rev, err = registry.New(registry.Config{Store: c, Workers: true}).List(ctx, "", "")
	if errors.Is(err, sdk.ErrPermissionDenied) {
		r.instances, r.instancesErr = nil, err
	} else if err != nil {
		return r, err
	}
	from, end := hostrecord.HostPrefix, sdk.PrefixEnd(hostrecord.HostPrefix)
	if node != "" {
		from, end = hostrecord.HostKey(node), hostrecord.HostKey(node)+"\x00"
		r.instances = slices.DeleteFunc(r.instances, func(rec registry.Record) bool {
			return rec.Instance.Node != node
		})
	}
	r.Registry = catalog.FromRecords(r.rev, r.instances)
	err = r.scan(ctx, c, from, end, func(kv sdk.KV) {
		r.Records = append(r.Records, hosts.NewEntry[hostrecord.Host](kv.Key[len(hostrecord.HostPrefix):], kv.Value, kv.ModRevision))
	})
	if errors.Is(err, sdk.ErrPermissionDenied) && r.instancesErr == nil {
		r.recordsErr = err
	} else if err != nil {
		return r, err
	}
	if err := r.readExternal(ctx, c, node); err != nil {
		return r, err
	}
	return r, r.readLeases(ctx, c)
}

// readExternal adds the addresses to r.Registry, if the user may read them. An external node has no
// other record.
func (r *hostReading) readExternal(ctx context.Context, c *sdk.Client, node string) error {
	from, end := hostrecord.AddressKey(node), sdk.PrefixEnd(hostrecord.AddressPrefix)
	if node != "" {
		end = from + "\x00"
	}
	var addresses []sdk.KV
	err := r.scan(ctx, c, from, end, func(kv sdk.KV) { addresses = append(addresses, kv) })
	if errors.Is(err, sdk.ErrPermissionDenied) {
		return nil
	}
	r.Registry = r.Registry.WithHosts(addresses)
	return err
}

// scan calls each for the keys in a range at r.rev. If that is 0, scan sets it.
func (r *hostReading) scan(ctx context.Context, c *sdk.Client, from, end string, each func(sdk.KV)) error {
	return paging.Range{Start: from, End: end, Limit: 1000, Rev: &r.rev}.Each(ctx, c, each)
}

// readLeases sets r.Lease. An instance proves that its lease exists, so only the other leases are
// queried. Listing all leases would need permission for every leased key in the store.
func (r *hostReading) readLeases(ctx context.Context, c *sdk.Client) error {
	exists, suspect := map[int64]bool{}, map[int64]bool{}
	r.Lease = func(id int64) (bool, bool) { return exists[id], suspect[id] }
	for _, rec := range r.instances {
		exists[rec.Lease] = rec.Lease != 0
	}
	err := r.scan(ctx, c, registry.SuspectMark, sdk.PrefixEnd(registry.SuspectMark), func(kv sdk.KV) {
		if id, ok := registry.ParseSuspect(kv.Key); ok {
			suspect[id] = !suspicion.Decode(kv.Value).Early
		}
	})
	if err != nil && !errors.Is(err, sdk.ErrPermissionDenied) {
		return err
	}
	var ids []int64
	for _, e := range r.Records {
		if h := &e.Record; h.Lease != 0 && !exists[h.Lease] && h.State(true, false) == hostrecord.Up {
			ids = append(ids, h.Lease)
		}
	}
	const concurrency = 32
	errs := make([]error, len(ids))
	var wg sync.WaitGroup
	for first := range min(concurrency, len(ids)) {
		wg.Go(func() {
			for i := first; i < len(ids); i += concurrency {
				_, errs[i] = c.TimeToLive(ctx, ids[i], false)
			}
		})
	}
	wg.Wait()
	for i, err := range errs {
		if err != nil && !errors.Is(err, sdk.ErrLeaseNotFound) {
			return err
		}
		exists[ids[i]] = err == nil
	}
	return nil
}
