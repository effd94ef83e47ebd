package sdk_test

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"

	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/sdk"
)

type streamCounter struct {
	grpc.ClientConnInterface
	streams atomic.Int64
}

func (c *streamCounter) NewStream(ctx context.Context, d *grpc.StreamDesc, method string, opts ...grpc.CallOption) (grpc.ClientStream, error) {
	c.streams.Add(1)
	return c.ClientConnInterface.NewStream(ctx, d, method, opts...)
}

// manySessions opens sessions with the default TTL, enough to fill more than one batch of renewals.
func manySessions(t *testing.T, c *sdk.Client) []*sdk.Session {
	sessions := make([]*sdk.Session, 300)
	for i := range sessions {
		sessions[i] = must.Get(sdk.NewBubbleSession(t.Context(), c))
		t.Cleanup(sessions[i].Orphan)
	}
	return sessions
}

func TestSessionsOfOneClientShareStreams(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		member := &streamCounter{ClientConnInterface: membertest.Open(t).Client(t).Conn()}
		c := proxied(t, member, nil)
		sessions := manySessions(t, c)
		time.Sleep(time.Minute) // 18 renewals each
		if streams := member.streams.Load(); streams > 2*18 {
			t.Errorf("%d sessions opened %d streams in a minute; want two for each round of renewals", len(sessions), streams)
		}
		for _, s := range sessions {
			if _, err := c.TimeToLive(t.Context(), s.Lease(), false); err != nil || s.Err() != nil {
				t.Fatalf("lease %x: %v; session: %v", s.Lease(), err, s.Err())
			}
		}
	})
}

func TestEndOfASessionLeavesItsBatchAlone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := membertest.Open(t).Client(t)
		sessions := manySessions(t, c)
		revoked, rest := sessions[0], sessions[1:]
		if err := c.Revoke(t.Context(), revoked.Lease()); err != nil {
			t.Fatal(err)
		}
		time.Sleep(4 * time.Second)
		if err := revoked.Err(); !errors.Is(err, sdk.ErrSessionLost) {
			t.Errorf("session with a revoked lease: %v after its first renewal; want ErrSessionLost", err)
		}

		time.Sleep(2700 * time.Millisecond) // the second round of batches is gathering
		for _, s := range rest[1:] {
			s.Orphan()
		}
		time.Sleep(time.Minute)
		if leases := must.Get(c.Leases(t.Context())); rest[0].Err() != nil || len(leases) != 1 {
			t.Errorf("the remaining session: %v, with %d leases; want it alive and alone", rest[0].Err(), len(leases))
		}
	})
}
