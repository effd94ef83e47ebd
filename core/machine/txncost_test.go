package machine_test

import (
	"bytes"
	"errors"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/core/machine"
)

func txnBytes(t *testing.T, r *pb.TxnRequest) []byte {
	t.Helper()
	b, err := proto.Marshal(r)
	if err != nil {
		t.Fatal(err)
	}
	return b
}

func readAll() *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestRange{RequestRange: &pb.RangeRequest{Key: []byte{0}, RangeEnd: []byte{0}}}}
}

func nested(ops ...*pb.RequestOp) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestTxn{RequestTxn: &pb.TxnRequest{Success: ops}}}
}

// A small txn can be very costly. An empty comparison takes two bytes when encoded, but a hundred
// times as much once decoded. A request to read all keys takes only ten bytes.
func TestCostlyTxnIsRejectedBeforeDecoding(t *testing.T) {
	const ops = 128
	flat := &pb.TxnRequest{}
	for range ops {
		flat.Compare = append(flat.Compare, &pb.Compare{Key: []byte("a"), RangeEnd: []byte("b")})
		flat.Success, flat.Failure = append(flat.Success, readAll()), append(flat.Failure, readAll())
	}
	if err := machine.CheckTxnCost(txnBytes(t, flat), ops); err != nil {
		t.Errorf("a txn as large as the cluster allows: %v", err)
	}
	flat.Success[0] = nested(readAll(), readAll())
	for name, b := range map[string][]byte{
		"empty comparisons":       bytes.Repeat([]byte{1<<3 | 2, 0}, 1<<20),
		"empty operations":        bytes.Repeat([]byte{2<<3 | 2, 0}, 1<<20),
		"empty elements in a txn": txnBytes(t, &pb.TxnRequest{Failure: []*pb.RequestOp{nested(make([]*pb.RequestOp, 100*ops)...)}}),
		"reads in nested txns":    txnBytes(t, flat),
		"more than can be read":   append(txnBytes(t, flat), 0xff),
	} {
		if err := machine.CheckTxnCost(b, ops); !errors.Is(err, machine.ErrTooManyOps) {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func TestTxnReadsAreBounded(t *testing.T) {
	r := newRig(t, machine.Config{})
	if err := r.put("k", strings.Repeat("v", 1<<20), 0); err != nil {
		t.Fatal(err)
	}
	request := func(reads int) *pb.TxnRequest {
		txn := &pb.TxnRequest{}
		for range reads {
			txn.Success = append(txn.Success, nested(readAll()))
		}
		return txn
	}
	write := func(value string) *pb.RequestOp {
		return &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: []byte("after"), Value: []byte(value)}}}
	}
	for reads, want := range map[int]error{60: nil, 100: machine.ErrResponseTooLarge} {
		if _, err := machine.ReadTxn(r.m.Publish(), request(reads), 0); !errors.Is(err, want) {
			t.Errorf("txn with %d reads of all keys: got %v, want %v", reads, err, want)
		}
		txn := request(reads)
		txn.Success = append(txn.Success, write("v"))
		was, _ := r.m.Publish().KV.Get([]byte("after"))
		if err := r.do(machine.Txn, txn, &pb.TxnResponse{}); !errors.Is(err, want) {
			t.Errorf("txn with %d reads of all keys and a write: got %v, want %v", reads, err, want)
		}
		if now, _ := r.m.Publish().KV.Get([]byte("after")); now.Version() != was.Version()+1 {
			t.Errorf("txn with %d reads of all keys and a write: the write was not executed", reads)
		}
	}
}

func TestSmallReadsAfterALargeOneDoNotEnlargeTheResponseBuffer(t *testing.T) {
	r := newRig(t, machine.Config{})
	for key := range strings.SplitSeq("abcdefghi", "") {
		if err := r.put(key, strings.Repeat("v", 1<<20), 0); err != nil {
			t.Fatal(err)
		}
	}
	small := &pb.RequestOp{Request: &pb.RequestOp_RequestRange{RequestRange: &pb.RangeRequest{Key: []byte("z")}}}

	for estimate, reads := range map[int][]*pb.RequestOp{
		0:        {readAll(), small, small}, // a txn that writes has no estimate either
		19 << 20: {readAll(), readAll(), small, small},
	} {
		body, err := machine.ReadTxn(r.m.Publish(), &pb.TxnRequest{Success: reads}, estimate)
		if err != nil || cap(body) > len(body)*3/2 {
			t.Errorf("the buffer has %d bytes for %d; error %v", cap(body), len(body), err)
		}
	}
}
