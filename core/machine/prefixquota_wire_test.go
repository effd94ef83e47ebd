package machine

import (
	"bytes"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/internal/protocol/musterpb"
)

// A member proposes the service's request as a command, and decodes the result as its reply.
func TestQuotasFollowTheSchema(t *testing.T) {
	q := PrefixQuota{Prefix: "/\xff", Limit: Amount{Unlimited, 3}, Used: Amount{4, 5}, base: Amount{6, 7}}
	want, err := proto.Marshal(&musterpb.PrefixQuotas{Quotas: []*musterpb.PrefixQuota{
		{Prefix: []byte("/\xff"), LimitBytes: -1, LimitKeys: 3, UsedBytes: 4, UsedKeys: 5, BaseBytes: 6, BaseKeys: 7},
	}})
	if got := EncodeQuotas(q); err != nil || !bytes.Equal(got, want) {
		t.Errorf("got %q, want %q, %v", got, want, err)
	}
	if got, err := ParseQuotas(want); err != nil || len(got) != 1 || got[0] != q {
		t.Errorf("got %+v, %v; want %+v", got, err, q)
	}
}
