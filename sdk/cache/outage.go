package cache

import (
	"context"

	"github.com/musterhq/muster/internal/protocol/pulse"
	"github.com/musterhq/muster/sdk"
)

// bridgeOutage applies only to a feed inside a member that has started without a quorum. It loads
// the member's own data as if from a file, and waits for the quorum.
func (f *Feed) bridgeOutage(ctx context.Context) {
	source, isClient := f.cfg.Source.(clientSource)
	if !isClient {
		return
	}
	outage := pulse.Of(source.client.Conn()).Outage()
	if outage == nil {
		return
	}
	source.serializable = true
	f.mirror.Begin(true)
	rev, err := source.List(ctx, func(kv sdk.KV) { f.mirror.Apply(sdk.Event{Type: sdk.Put, KV: kv}) })
	if err != nil {
		f.cfg.Logger.Warn("cannot read the member's own data", "prefix", f.cfg.Prefix, "error", err)
		return
	}
	f.remember(f.mirror, f.binding.Current().Identity, rev, outage.Current)
	_ = outage.Wait(ctx) // after an error, the member is stopping
}
