package inspect

import (
	"context"
	"slices"
	"sync/atomic"
	"time"

	"github.com/musterhq/muster/core/server"
)

// OlderPeers returns a function that reports whether a member of release 0.9.0 answers, which cannot
// renew an HTTP holder's key under NAME//. A held feature level does not show whether there is one, so
// it takes a query. A silent member does not count: it renews nothing, and an outage must not hide
// holders from etcd's clients.
func OlderPeers(member *server.Insight) func(context.Context) bool {
	a := &API{member: member, node: member.Node()}
	var noneAt atomic.Pointer[time.Time] // spares most callers the wait for a hung member
	return func(ctx context.Context) bool {
		if at := noneAt.Load(); at != nil && time.Since(*at) < surveyLife {
			return false
		}
		replies, _ := a.queryAll(ctx, a.node.View().Members, peerQuery{})
		older := slices.ContainsFunc(replies, func(r reply) bool { return r.err == nil && !r.SlashLocks })
		if !older && ctx.Err() == nil {
			noneAt.Store(new(time.Now()))
		}
		return older
	}
}
