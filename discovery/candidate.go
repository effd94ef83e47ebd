package discovery

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/musterhq/muster/internal/base/option"
	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/client/await"
	"github.com/musterhq/muster/internal/client/hold"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/recipes/election"
	"github.com/musterhq/muster/sdk"
)

// Candidate is an option of [election.Run] that names the instance which the leader will pass to
// [AnnounceLeader]. While that instance or its node is drained, the candidate is elected only if
// there is no other. Without the option, Run learns of the instance in its first term, so a drained
// standby can win once before it yields.
func Candidate(c *sdk.Client, self Instance) election.Option {
	return option.Internal[election.Option](hold.Hooks{Drains: func(ctx context.Context) ([]hold.Drain, error) {
		in := self.record()
		fillID(&in)
		if err := fillNode(ctx, c, &in); err != nil {
			return nil, fmt.Errorf("candidate of %s: %w", in.Svc, err)
		}
		in.Normalize()
		return drainsOf(c, in.Ref(), in.Node), nil
	}})
}

// drainsOf returns the keys with which an instance can be drained.
func drainsOf(c *sdk.Client, ref registry.Ref, node string) (drains []hold.Drain) {
	for _, key := range []string{ref.OverrideKey(), registry.NodeOverrideKey(node)} {
		drains = append(drains, hold.Drain{Key: key, Watch: func(ctx context.Context, report func(bool)) {
			watchDrain(ctx, c, key, report)
		}})
	}
	return drains
}

// watchDrain implements hold.Drain.Watch for an override. An outage changes nothing, and a key that
// cannot be read drains nobody.
func watchDrain(ctx context.Context, c *sdk.Client, key string, report func(drained bool)) {
	warned := false
	for backoff := retry.Jittered(minAnnounceBackoff, maxAnnounceBackoff); ctx.Err() == nil; {
		r, err := persistentStore{c}.Get(ctx, key)
		if err == nil {
			drained := false
			if kv, found := r.First(); found {
				o, _ := registry.DecodeOverride(registry.Ref{}, kv.Value) // on error, o stops traffic
				drained = o.Admin != ""
			}
			report(drained)
			err = await.Event(ctx, c, key, r.Header.Revision, nil)
		}

		switch {
		case err == nil:
			backoff.Reset()
		case ctx.Err() != nil || isTransientAtStart(err):
			backoff.Wait(ctx)
		default:
			report(false)
			if errors.Is(err, sdk.ErrPermissionDenied) && !warned {
				warned = true
				slog.WarnContext(ctx, "discovery: a drain will not move this leadership; let the program read the key",
					"key", key, "err", err)
			}
			retry.Sleep(ctx, time.Minute)
		}
	}
}
