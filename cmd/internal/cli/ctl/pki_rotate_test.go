package ctl

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/core/issuer/keyring"
	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/sdk"
)

// A scriptedCluster advances a rotation as a member does. It lets tests lose replies and skip time,
// which the tests with real members in internal/test/e2e cannot.
type scriptedCluster struct {
	*testing.T
	trust     enroll.Trust
	lagging   func() []enroll.Laggard // during a rotation
	lose      bool                    // every reply to a change is lost
	notes     strings.Builder
	refreshed []uint64
}

func newScriptedCluster(t *testing.T) *scriptedCluster {
	c := &scriptedCluster{T: t, lagging: func() []enroll.Laggard { return nil }}
	c.trust = keyring.FirstTrust(*c.authority())
	return c
}

func (c *scriptedCluster) authority() *enroll.Authority {
	a, _, err := keyring.NewAuthority()
	if err != nil {
		c.Fatal(err)
	}
	return &a
}

func (c *scriptedCluster) status() enroll.Status {
	s := enroll.Status{Trust: c.trust}
	if c.trust.Phase != enroll.Steady {
		s.Lagging = c.lagging()
		s.LaggingTotal = len(s.Lagging)
	}
	return s
}

func (c *scriptedCluster) advance(_ context.Context, r enroll.AdvanceRequest) (enroll.Status, error) {
	t := &c.trust
	if s := c.status(); r.Generation != t.Generation || s.LaggingTotal > 0 && !r.SkipLagging {
		return s, nil
	}
	switch t.Generation++; t.Phase {
	case enroll.Steady:
		t.Phase, t.Other = enroll.Trusting, c.authority()
	case enroll.Trusting:
		t.Phase, t.Current, t.Other, t.Lineage = enroll.Issuing, *t.Other, new(t.Current), append(t.Lineage, t.Other.Client)
	case enroll.Issuing:
		t.Phase, t.Other = enroll.Steady, nil
	}
	if c.lose {
		return enroll.Status{}, sdk.ErrUnknownOutcome
	}
	return c.status(), nil
}

func (c *scriptedCluster) rotation(flags rotateFlags) *rotation {
	r := newRotation(flags, c.status())
	r.advance = c.advance
	r.notef = func(format string, args ...any) { fmt.Fprintf(&c.notes, format, args...) }
	r.refresh = func(_ context.Context, generation uint64) { c.refreshed = append(c.refreshed, generation) }
	return r
}

func TestLostRepliesCauseNoSecondRotation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newScriptedCluster(t)
		if wasJustRotated(new(c.status()), time.Now()) {
			t.Error("a new cluster counts as rotated")
		}
		c.lose = true
		if err := c.rotation(rotateFlags{}).run(t.Context()); err != nil || c.trust.Generation != 4 {
			t.Fatalf("generation %d, %v", c.trust.Generation, err)
		}
		if got := slices.Compact(c.refreshed); !slices.Equal(got, []uint64{1, 2, 3, 4}) {
			t.Errorf("the profile was renewed for the generations %v", got)
		}
		later := time.Now().Add(2 * recentRotation)
		s := c.status()
		if !wasJustRotated(&s, later) {
			t.Error("a rotation that was not exported is repeated")
		}
		s.Trust.Exported = 1
		if !wasJustRotated(&s, time.Now()) || wasJustRotated(&s, later) {
			t.Error("an exported rotation must be guarded for a day, and no longer")
		}
		s.Exposed = []string{"m2"}
		if wasJustRotated(&s, time.Now()) {
			t.Error("a removed member does not justify another rotation")
		}
	})
}

func TestSkippingWaitsWhileMachinesCatchUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, start := newScriptedCluster(t), time.Now()
		c.lagging = func() []enroll.Laggard {
			// One machine catches up every 10 seconds, except the first.
			all := []enroll.Laggard{{User: "agent:off"}, {User: "agent:a"}, {User: "agent:b"}, {User: "agent:c"}}
			return all[:max(1, len(all)-int(time.Since(start)/(10*time.Second)))]
		}
		if err := c.rotation(rotateFlags{skip: true, grace: 15 * time.Second}).run(t.Context()); err != nil {
			t.Fatal(err)
		}
		if notes := c.notes.String(); strings.Count(notes, "Skipped 1 lagging:\n  agent:off") != 2 || strings.Count(notes, "Waiting for") > 5 {
			t.Error(notes)
		}
	})
}

func TestAStoppedRotationSaysHowToGoOn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newScriptedCluster(t)
		c.lagging = func() []enroll.Laggard { return []enroll.Laggard{{User: "agent:off"}} }
		ctx, cancel := context.WithCancelCause(t.Context())
		time.AfterFunc(time.Minute, func() { cancel(signaled{syscall.SIGINT}) })
		err := c.rotation(rotateFlags{}).run(ctx)
		if notes := c.notes.String(); !errors.As(err, new(signaled)) || !strings.Contains(notes, "pki rotate --resume") || strings.Count(notes, "agent:off") != 1 {
			t.Errorf("%v: %s", err, notes)
		}
		r, denied := c.rotation(rotateFlags{}), status.Error(codes.PermissionDenied, "denied")
		r.advance = func(context.Context, enroll.AdvanceRequest) (enroll.Status, error) { return enroll.Status{}, denied }
		if err := r.run(t.Context()); !errors.Is(err, denied) {
			t.Errorf("a final error: %v", err)
		}
	})
}
