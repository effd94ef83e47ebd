package simtest

import (
	"fmt"
	"strings"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/emptypb"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/spec"
)

// In runs with quotas, clients set and remove small prefix quotas and write keys under those
// prefixes. Some quotas also cover the keys that the clients' transactions, leases and locks write.

// quotaPrefixes are the prefixes that get quotas. "q" overlaps the two that follow it.
var quotaPrefixes = [...]string{"q", "q/a/", "q/b/", "t", "lease/", "lock/", "/muster/v1/"}

// quotaKeys are the keys that quotaOp writes. Writes to some of them are privileged, and may exceed
// a quota's limit by a margin (see keyspace.Class).
var quotaKeys = [...]string{
	"q/a/1", "q/a/2", "q/a/3", "q/a/ready/1", "q/a/held/work/1", "q/b/1", "q/b/2", "q/c",
	"/muster/v1/inst/a", "/muster/v1/inst/b", "/muster/v1/health/a", "/muster/v1/ovr/b",
	"_muster/waiting/v1/2/q/a/1/m", "_muster/waiting/v1/2//muster/v1/x/m",
}

// quotaOp changes a quota, or writes keys that a quota may cover.
func (c *client) quotaOp(m *member, value string) {
	rng := c.w.rng
	key := func() []byte { return []byte(quotaKeys[rng.IntN(len(quotaKeys))]) }
	value += strings.Repeat(".", rng.IntN(30))
	var kind machine.Kind
	var req proto.Message
	switch x := rng.IntN(20); {
	case x < 3:
		q := machine.PrefixQuota{
			Prefix: quotaPrefixes[rng.IntN(len(quotaPrefixes))],
			Limit:  machine.Amount{Bytes: max(machine.Unchanged, rng.Int64N(150)-30), Keys: rng.Int64N(7) + machine.Unchanged},
		}
		kind = machine.SetQuota
		if x == 0 {
			kind = machine.RemoveQuota
		}
		req = new(emptypb.Empty)
		req.ProtoReflect().SetUnknown(q.Encode())
	case x < 10:
		kind, req = machine.Put, &pb.PutRequest{Key: key(), Value: []byte(value)}
	case x < 11:
		kind, req = machine.DeleteRange, &pb.DeleteRangeRequest{Key: key()}
		if rng.IntN(2) == 0 {
			req = &pb.DeleteRangeRequest{Key: []byte("q/a/2"), RangeEnd: []byte("q/b/2")}
		}
	default:
		put, other := key(), key()
		if string(put) == string(other) {
			other = []byte("q/none")
		}
		del := &pb.RequestOp{Request: &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: &pb.DeleteRangeRequest{Key: other}}}
		kind, req = machine.Txn, &pb.TxnRequest{Success: []*pb.RequestOp{putOp(put, value, 0), del}}
	}
	c.call(m, "quota", "", func(id uint64) { m.propose(id, kind, req) }, func(outcome, bool) {})
}

// changeQuota applies SetQuota or RemoveQuota to the specification. The returned answer holds no
// response message, because compareQuotas checks the result instead.
func (t *oracle) changeQuota(kind machine.Kind, body []byte) answer {
	q, err := machine.ParseQuota(body)
	if err != nil {
		panic(fmt.Sprintf("simtest: a client sent an unreadable quota: %v", err))
	}
	if kind == machine.RemoveQuota {
		return answer{err: t.spec.RemoveQuota(q.Prefix)}
	}
	limit := spec.Amount{machine.Unlimited, machine.Unlimited}
	if old, ok := t.spec.Quotas()[q.Prefix]; ok {
		limit = old.Limit
	}
	for i, n := range [...]int64{q.Limit.Bytes, q.Limit.Keys} {
		if n != machine.Unchanged {
			limit[i] = n
		}
	}
	return answer{err: t.spec.SetQuota(q.Prefix, limit)}
}

// compareQuotas compares a member's quota limits and usage with the specification. The member and
// the specification must have applied the log up to the same index.
func (t *oracle) compareQuotas(w *World, m *member) {
	got := m.n.View().Quotas
	same := len(got) == len(t.spec.Quotas())
	for _, q := range got {
		want, ok := t.spec.Quotas()[q.Prefix]
		same = same && ok && want.Limit == spec.Amount{q.Limit.Bytes, q.Limit.Keys} &&
			t.spec.Use(q.Prefix) == spec.Amount{q.Used.Bytes, q.Used.Keys}
	}
	if !same {
		w.fail("%s has the quotas %v after index %d, but the specification has %v", m.name, got, m.n.View().Index, t.spec.Quotas())
	}
}
