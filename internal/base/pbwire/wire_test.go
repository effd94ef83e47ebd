package pbwire_test

import (
	"errors"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/internal/base/pbwire"
)

func TestFieldsAreWrittenAndReadAsGeneratedCodeDoes(t *testing.T) {
	b := pbwire.AppendBytes(nil, 1, []byte("key"))
	b = pbwire.AppendBytes(b, 2, make([]byte, 200))
	b = pbwire.AppendInt[int64](b, 3, -7)
	b = pbwire.AppendBool(pbwire.AppendBool(b, 4, true), 5, false)
	put := &pb.PutRequest{Key: []byte("key"), Value: make([]byte, 200), Lease: -7, PrevKv: true}
	if want, err := proto.Marshal(put); err != nil || string(b) != string(want) {
		t.Fatalf("wrote %x, want %x (%v)", b, want, err)
	}
	var nums []protowire.Number
	for rest := b; len(rest) > 0; {
		var f pbwire.Field
		var err error
		if f, rest, err = pbwire.Next(rest); err != nil {
			t.Fatal(err)
		}
		if f.Num == 3 && int64(f.Uint) != -7 || f.Num == 1 && string(f.Bytes) != "key" {
			t.Errorf("field %d is read as %d, %q", f.Num, f.Uint, f.Bytes)
		}
		nums = append(nums, f.Num)
	}
	if len(nums) != 4 {
		t.Errorf("fields %v", nums)
	}
}

func FuzzNextRefusesWhatProtobufRefuses(f *testing.F) {
	f.Add([]byte{1<<3 | 2, 5, 'a'}) // truncated
	f.Add([]byte{0, 1})             // field 0
	// field number out of range
	f.Add(protowire.AppendVarint(nil, (uint64(protowire.MaxValidNumber)+1)<<3))
	f.Add([]byte{9<<3 | 3, 1 << 3, 1, 9<<3 | 4})        // a group
	f.Add(protowire.AppendFixed32([]byte{7<<3 | 5}, 1)) // fixed width
	f.Fuzz(func(t *testing.T, msg []byte) {
		var got error
		for rest := msg; len(rest) > 0 && got == nil; {
			_, rest, got = pbwire.Next(rest)
		}
		// StatusRequest has no fields, so protobuf checks only the wire format.
		if want := proto.Unmarshal(msg, new(pb.StatusRequest)); (got == nil) != (want == nil) {
			t.Fatalf("%x: got %v, protobuf says %v", msg, got, want)
		}
		if got != nil && !errors.Is(got, pbwire.ErrMalformed) {
			t.Fatalf("%x: got %v", msg, got)
		}
	})
}
