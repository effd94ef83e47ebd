package ctl

import (
	"context"
	"net/url"

	"github.com/musterhq/muster/cmd/internal/inspect"
	"github.com/musterhq/muster/internal/client/hold"
	"github.com/musterhq/muster/recipes/queue"
)

// waitingSeconds returns the longest time for which an item of a queue has been ready. It returns
// nil if the output format has no such field or no member reports it, as with etcd.
func (v *invocation) waitingSeconds(ctx context.Context, name string, s queue.Stats) *float64 {
	if v.g.format != "json" && v.g.format != "fields" {
		return nil
	}
	if s.Ready == 0 {
		return new(0.0)
	}

	ctx, cancel := context.WithTimeout(ctx, hold.WaitingTimeout)
	defer cancel()
	var age inspect.QueueAge
	in, err := v.inspector(ctx)
	if err != nil || in.get(ctx, "queue", url.Values{"name": {name}}, &age) != nil {
		return nil
	}
	return &age.WaitingSeconds
}
