package waitqueue_test

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/recipes/election"
	"github.com/musterhq/muster/recipes/internal/recipetest"
	"github.com/musterhq/muster/recipes/internal/waitqueue"
	"github.com/musterhq/muster/sdk"
)

// extendLastLease keeps the lease of the newest waiter alive, as an outage of the cluster does.
func extendLastLease(t *testing.T, c *sdk.Client) {
	newest := sdk.WithSort(sdk.SortByCreate, sdk.Descending)
	kv, _ := must.Have(c.Get(t.Context(), "job/", sdk.WithPrefix(), newest))(t).First()
	recipetest.Session(t, c, sdk.WithSessionLease(kv.Lease))
}

func TestParkedKeyIsDeletedAfterItsSessionIsLost(t *testing.T) {
	for name, tc := range map[string]struct {
		timeout, outage time.Duration
		closeClient     bool
		want            int64
	}{
		"lost while waiting":     {timeout: time.Hour, outage: 15 * time.Second, want: 1},
		"lost while withdrawing": {timeout: 2 * time.Second, outage: 15 * time.Second, want: 1},
		"long outage":            {timeout: time.Hour, outage: 9 * time.Minute, want: 1},
		"over ten minutes":       {timeout: time.Hour, outage: 11 * time.Minute, want: 2},
		"client closed":          {timeout: time.Hour, outage: 15 * time.Second, closeClient: true, want: 2},
	} {
		t.Run(name, func(t *testing.T) {
			forEachRecipe(t, func(t *testing.T, m *membertest.Member, r recipe) {
				// One recipe is enough for the long outages, which are slow to simulate.
				if !r.waits || (tc.outage > time.Minute && !errors.Is(r.lost, election.ErrNotLeader)) {
					return
				}
				c := m.Client(t)
				remote, connect := cuttable(t, m)
				must.Have(r.acquire(t.Context(), longSession(t, c)))(t)
				s := recipetest.Session(t, remote)
				ctx, cancel := context.WithTimeout(t.Context(), tc.timeout)
				defer cancel()
				done := make(chan error, 1)
				go func() { _, err := r.acquire(ctx, s); done <- err }()
				<-time.After(time.Second)

				extendLastLease(t, c)
				connect(false)
				<-time.After(tc.outage)
				if len(done) == 0 || <-done == nil {
					t.Fatal("the call did not fail during the outage")
				}
				if tc.closeClient {
					remote.Close()
				}

				connect(true)
				<-time.After(4 * time.Second) // the client redials within 3.6 s
				wantKeys(t, c, "job/", tc.want)
			})
		})
	}
}

func TestReusableKeyIsNotDeletedAfterALongOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := membertest.Open(t)
		c := m.Client(t)
		remote, connect := cuttable(t, m)
		must.Have(waitqueue.Enter(t.Context(), waitqueue.Config{Session: longSession(t, c), Prefix: "job/"}))(t)
		ctx, cancel := context.WithCancel(t.Context())
		call := enterLater(ctx, waitqueue.Config{Session: longSession(t, remote), Prefix: "job/", Shared: true})

		connect(false)
		cancel()
		<-call
		<-time.After(10 * time.Second)
		connect(true)
		<-time.After(10 * time.Second)
		wantKeys(t, c, "job/", 2)
	})
}
