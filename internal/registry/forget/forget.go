// Package forget deletes the records of a lost host or a vanished service on an operator's behalf.
// See package hostrecord for the records.
package forget

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/client/paging"
	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/sdk"
)

var (
	// ErrUp means that the host's lease has not expired, or that the host is an external node.
	ErrUp = errors.New("host is up")
	// ErrNoRecord means that there is nothing to forget.
	ErrNoRecord = errors.New("no record")
)

// Store is the part of the store that this package uses. *sdk.Client implements it.
type Store interface {
	Get(ctx context.Context, key string, opts ...sdk.Option) (sdk.GetResult, error)
	Txn(ctx context.Context, t sdk.Txn) (sdk.TxnResult, error)
	TimeToLive(ctx context.Context, id int64, withKeys bool) (sdk.LeaseInfo, error)
	Revoke(ctx context.Context, id int64) error
}

// A Result describes what [Host] deleted.
type Result struct {
	Rev      int64    // the revision of the last deletion
	Vanished []string // the vanished services that were forgotten, as "ns/svc"
}

// batch is the number of vanished services in one transaction. It is well below the default limit
// on a transaction's operations.
const batch = 32

// Host deletes a host's record, its address, and the records of the services that vanished with it.
// It refuses a host whose lease has not expired, and ends the suspect time of one whose lease has. The
// instances are those that are registered on the host; they reveal a running agent that writes no record.
//
// Each transaction checks that the keys have not changed since they were read, so a host that
// returns in the meantime keeps its record. A call that failed midway can be repeated.
func Host(ctx context.Context, s Store, node string, instances ...*catalog.InstanceView) (r Result, err error) {
	own := []string{hostrecord.HostKey(node), hostrecord.AddressKey(node)}
	for {
		read, err := s.Txn(ctx, sdk.Txn{Then: []sdk.Op{sdk.OpGet(own[0]), sdk.OpGet(own[1])}})
		if err != nil {
			return r, err
		}
		record, _ := read.Results[0].Get.First()
		address, _ := read.Results[1].Get.First()
		if a, err := hostrecord.Decode[hostrecord.Address](address.Value); err == nil && a.Details != nil && a.Details.External {
			return r, fmt.Errorf("%w: %q is an external node, which never expires; remove it and its services with PUT /v1/catalog/deregister on an agent's Consul port", ErrUp, node)
		}
		expired, err := checkGone(ctx, s, node, record.Value, instances)
		if err != nil {
			return r, err
		}
		for _, lease := range expired {
			if err := s.Revoke(ctx, lease); err != nil && !errors.Is(err, sdk.ErrLeaseNotFound) {
				return r, fmt.Errorf("cannot remove the host's suspect instances below %s: %w", keyspace.Registry, err)
			}
			r.Rev = read.Header.Revision
		}

		vanished, err := vanishedWith(ctx, s, node)
		if err != nil {
			return r, err
		}
		if record.ModRevision == 0 && address.ModRevision == 0 && len(vanished) == 0 {
			if r.Rev == 0 {
				return r, fmt.Errorf("%w of the host %q: check the name with `muster ctl node list --all`", ErrNoRecord, node)
			}
			return r, nil
		}
		record.Key, address.Key = own[0], own[1]
		now := vanished[:min(len(vanished), batch)]
		var txn sdk.Txn
		for _, kv := range slices.Concat([]sdk.KV{record, address}, now) {
			txn.If, txn.Then = append(txn.If, sdk.CmpMod(kv.Key, "=", kv.ModRevision)), append(txn.Then, sdk.OpDelete(kv.Key))
		}
		done, err := s.Txn(ctx, txn)
		if err != nil {
			return r, err
		}
		if !done.Succeeded {
			continue
		}
		r.Rev = done.Header.Revision
		for _, kv := range now {
			r.Vanished = append(r.Vanished, strings.TrimPrefix(kv.Key, hostrecord.VanishedPrefix))
		}
		if len(now) == len(vanished) {
			return r, nil
		}
	}
}

// checkGone returns ErrUp if the stored record or one of the instances has a lease that shows that
// the host is running. A malformed record counts as no record. Otherwise it returns the
// host's leases that are in their suspect time.
func checkGone(
	ctx context.Context, s Store, node string, stored []byte, instances []*catalog.InstanceView,
) (expired []int64, _ error) {
	var record *hostrecord.Host
	leases := map[int64]bool{}
	if h, err := hostrecord.Decode[hostrecord.Host](stored); err == nil {
		record, leases[h.Lease] = &h, h.State(true, false) == hostrecord.Up
	}
	for _, v := range instances {
		if record.ShowsRunning(node, v.Instance.Owner) {
			leases[v.Lease] = true
		}
	}
	for id, relevant := range leases {
		if id == 0 || !relevant {
			continue
		}
		info, err := s.TimeToLive(ctx, id, false)
		switch {
		case errors.Is(err, sdk.ErrLeaseNotFound):
		case err != nil:
			return nil, err
		case info.Remaining == 0 && hasExpired(ctx, s, id):
			expired = append(expired, id)
		default:
			return nil, fmt.Errorf("%w: the lease of %q has not ended; stop the host's agent, "+
				"and try again when the host is shown as lost or left", ErrUp, node)
		}
	}
	return expired, nil
}

// hasExpired reports whether a lease is known to be in its suspect time, in which it holds its own mark.
func hasExpired(ctx context.Context, s Store, lease int64) bool {
	r, err := s.Get(ctx, fmt.Sprintf("%s%016x", keyspace.Suspects, uint64(lease)))
	mark, _ := r.First()
	return err == nil && mark.Lease == lease
}

// vanishedWith returns the records of the services whose last instance ran on node.
func vanishedWith(ctx context.Context, s Store, node string) (found []sdk.KV, err error) {
	keys := paging.Range{Start: hostrecord.VanishedPrefix, End: sdk.PrefixEnd(hostrecord.VanishedPrefix), Limit: 1000}
	err = keys.Each(ctx, s, func(kv sdk.KV) {
		if v, err := hostrecord.Decode[hostrecord.Vanished](kv.Value); err == nil && v.Node == node && node != "" {
			found = append(found, kv)
		}
	})
	return found, err
}

// Service deletes the record of a vanished service, and returns the revision of the deletion.
func Service(ctx context.Context, s Store, ns, svc string) (rev int64, err error) {
	done, err := s.Txn(ctx, sdk.Txn{Then: []sdk.Op{sdk.OpDelete(hostrecord.VanishedKey(ns, svc))}})
	if err != nil {
		return 0, err
	}
	if done.Results[0].Delete.Deleted == 0 {
		return 0, fmt.Errorf("%w that the service %q in the namespace %q has vanished: `muster ctl doctor` lists the vanished services", ErrNoRecord, svc, ns)
	}
	return done.Header.Revision, nil
}
