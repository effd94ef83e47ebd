package etcdrecipes

import (
	"context"
	"slices"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"

	"github.com/musterhq/muster/recipes/lock"
	"github.com/musterhq/muster/sdk"
	"github.com/musterhq/muster/sdk/mustertest"
)

// lockTimes are the median durations of an uncontended lock and unlock.
type lockTimes struct{ Ours, Theirs time.Duration }

// compareLocks alternates between Muster's lock and etcd's lock for the duration d, so that both
// run under the same conditions.
func compareLocks(ctx context.Context, endpoint string, d time.Duration) (lockTimes, error) {
	client, err := sdk.Open(ctx, sdk.Config{Endpoints: []string{endpoint}})
	if err != nil {
		return lockTimes{}, err
	}
	defer client.Close()
	session, err := sdk.NewSession(ctx, client)
	if err != nil {
		return lockTimes{}, err
	}
	defer session.Close(ctx)
	etcd, err := clientv3.New(clientv3.Config{Endpoints: []string{endpoint}, Context: ctx})
	if err != nil {
		return lockTimes{}, err
	}
	defer etcd.Close()
	etcdSession, err := concurrency.NewSession(etcd)
	if err != nil {
		return lockTimes{}, err
	}
	defer etcdSession.Close()

	ours, theirs := lock.NewMutex(session, "bench/ours"), concurrency.NewMutex(etcdSession, "bench/theirs")
	cycles := []func() error{
		func() error {
			held, err := ours.Lock(ctx)
			if err != nil {
				return err
			}
			return held.Unlock(ctx)
		},
		func() error {
			if err := theirs.Lock(ctx); err != nil {
				return err
			}
			return theirs.Unlock(ctx)
		},
	}
	var times [2][]time.Duration
	for end := time.Now().Add(d); len(times[0]) == 0 || time.Now().Before(end); {
		for i, cycle := range cycles {
			// Use each lock several times in a row, so that its background work is not attributed
			// to the other lock.
			for range 20 {
				began := time.Now()
				if err := cycle(); err != nil {
					return lockTimes{}, err
				}
				times[i] = append(times[i], time.Since(began))
			}
		}
	}
	median := func(all []time.Duration) time.Duration { return slices.Sorted(slices.Values(all))[len(all)/2] }
	return lockTimes{median(times[0]), median(times[1])}, nil
}

func TestBothLocksAreTimed(t *testing.T) {
	if r, err := compareLocks(t.Context(), mustertest.Start(t, 1).Endpoints()[0], 0); err != nil || r.Ours <= 0 || r.Theirs <= 0 {
		t.Errorf("got %+v, %v", r, err)
	}
}
