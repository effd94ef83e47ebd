package v3rpc

import (
	"context"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/emptypb"

	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/internal/base/interval"
	"github.com/musterhq/muster/internal/protocol/musterpb"
)

// quotaServer serves musterpb.Quota.
type quotaServer struct {
	*member
	compactsOnDemand func() bool // may be nil
}

func (s quotaServer) QuotaSet(ctx context.Context, q *musterpb.PrefixQuota) (*musterpb.PrefixQuotas, error) {
	return s.change(ctx, machine.SetQuota, q)
}

func (s quotaServer) QuotaRemove(ctx context.Context, q *musterpb.PrefixQuota) (*musterpb.PrefixQuotas, error) {
	return s.change(ctx, machine.RemoveQuota, q)
}

func (s quotaServer) change(ctx context.Context, kind machine.Kind, q *musterpb.PrefixQuota) (*musterpb.PrefixQuotas, error) {
	res, err := s.submitMessage(ctx, kind, q)
	if err != nil {
		return nil, err
	}
	return quotasReply(res.Body)
}

// AllQuotasKey is in the trailer of a QuotaList call that has listed every quota.
const AllQuotasKey = "muster-all-quotas"

// QuotaList returns each quota whose whole prefix the caller may read. This reveals nothing new,
// because such a caller could compute the usage by reading the keys. An auditor gets all quotas.
func (s quotaServer) QuotaList(ctx context.Context, _ *emptypb.Empty) (*musterpb.PrefixQuotas, error) {
	if err := s.node.ReadBarrier(ctx); err != nil {
		return nil, toStatus(err)
	}
	view := s.node.View()
	p, err := permit(ctx, view)
	if err != nil {
		return nil, toStatus(err)
	}
	all := view.Auth.CheckAudit(access.From(ctx).User) == nil
	if all {
		_ = grpc.SetTrailer(ctx, metadata.Pairs(AllQuotasKey, "1")) // fails only if the call has ended
	}
	var visible []machine.PrefixQuota
	for _, q := range view.Quotas {
		if all || p.ReadRange(interval.Prefix([]byte(q.Prefix))) == nil {
			visible = append(visible, q)
		}
	}

	reply, err := quotasReply(machine.EncodeQuotas(visible...))
	if s.compactsOnDemand != nil && s.compactsOnDemand() {
		reply.LiveBytes = new(view.Used - view.KV.HistoryBytes())
	}
	return reply, err
}

// quotasReply decodes quotas that the state machine has encoded.
func quotasReply(encoded []byte) (*musterpb.PrefixQuotas, error) {
	reply := new(musterpb.PrefixQuotas)
	return reply, proto.Unmarshal(encoded, reply)
}
