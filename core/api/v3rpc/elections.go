package v3rpc

import (
	"context"
	"time"

	"github.com/musterhq/muster/core/mvcc"
	"github.com/musterhq/muster/internal/base/interval"
	"github.com/musterhq/muster/internal/limit/budget"
)

const (
	leaderMethod  = "/v3electionpb.Election/Leader"
	observeMethod = "/v3electionpb.Election/Observe"

	// electionTurnTime limits how long an Observe call keeps its concurrency slot if the observed
	// election has no leader to report.
	electionTurnTime = time.Second
)

// electionTurn waits for a concurrency slot if a request reads an election that has large values.
// The election service keeps the elected leader's value in memory while it handles the request.
// That memory is not charged to the memory budget, so the slots limit it instead.
//
// The caller must charge the reply to the budget and then call leave.
func (l *limits) electionTurn(ctx context.Context, request any) (leave func(), err error) {
	r, ok := request.(interface{ GetName() []byte })
	if !ok || !hasLargeValue(l.guard.node.View().KV, string(r.GetName())+"/") {
		return func() {}, nil
	}
	end, err := l.elections.Enter(ctx, l.account(ctx))
	if err != nil {
		return nil, budgetStatus(err)
	}
	timer := time.AfterFunc(electionTurnTime, end)
	return func() {
		timer.Stop()
		end()
	}, nil
}

// hasLargeValue reports whether one of the first keys under prefix has a large value.
func hasLargeValue(view *mvcc.View, prefix string) (large bool) {
	// End cannot fail here, because a prefix that ends in a slash always has an upper bound.
	end, _ := interval.Prefix([]byte(prefix)).End()
	// Reading the current revision cannot fail.
	_ = view.RangeEach(mvcc.RangeOptions{Key: []byte(prefix), End: []byte(end), Limit: fewKeys}, func(r mvcc.Record) bool {
		large = len(r) > budget.Small
		return !large
	})
	return large
}
