package follow

import (
	"bytes"
	"fmt"
	"reflect"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/internal/protocol/musterpb"
)

// The bytes come from the hand-written encoder of release 0.4.0, which put Unsubscribe first.
func TestRequestHasTheReleasedBytes(t *testing.T) {
	const (
		version     = "\x08\x01"
		subscribe   = "\x12\x1b\x08\x02\x1a\x07default\x22\x03w\xffb\x28\x80\x80\x80\x80\x80\x80\x80\x80\x80\x01\x12\x02\x08\x01"
		unsubscribe = "\x1a\x09\x08\x03\x12\x02eu\x22\x01n"
		numbers     = "\x20\x04\x28\x05"
	)
	want := Request{
		Subscribe:   []Subscription{{Topic{Kind: ServiceTopic, NS: "default", Name: "w\xffb"}, 1 << 63}, {Topic: Topic{Kind: BaseTopic}}},
		Unsubscribe: []Topic{{Kind: NodeTopic, DC: "eu", Name: "n"}}, Ack: 4, Sync: 5,
	}
	if got, err := DecodeRequest([]byte(version + unsubscribe + subscribe + numbers)); err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, %v\nwant %+v", got, err, want)
	}
	if got := want.Encode(); len(got) != 1 || string(got[0]) != version+subscribe+unsubscribe+numbers {
		t.Errorf("got %q", got)
	}
}

// Fields of the same type have different values in at least one place, so that a swap shows.
func TestFramesFollowTheSchema(t *testing.T) {
	key := Key{Kind: Instance, DC: "eu", NS: "ns", Svc: "web", ID: "a"}
	frame := Frame{
		Rev: 9, Auth: Auth{true, 3}, Age: time.Second, Ack: 4, Synced: 5,
		Cluster: &Cluster{History: "h", DC: "us", LinksKnown: true, Links: []Link{{"eu", time.Unix(0, 8), []byte("{}")}}},
		Updates: []Update{
			{Topic: Topic{ServiceTopic, "dc", "ns", "w\xffb"}, Mode: Complete, Digest: 1 << 63, Rev: 8, Removed: []Key{key}, Records: []Record{
				{
					Key: key, Value: []byte("v"), Health: []byte("h"), Override: []byte("o"), Lease: -1, Suspect: true, Addr: "192.0.2.1",
					Details: []byte("d"), PolicyRev: 6, Rev: 7, Registered: 2, Suspected: 3,
				},
				{Kind: Policy, Serving: true},
				{Kind: Host, Lost: true},
				{Kind: Namespace, Early: true},
				{Kind: Alias},
				{Kind: Name},
			}},
			{Topic: Topic{Kind: BaseTopic}, Mode: Delta},
			{Topic: Topic{Kind: NodeTopic}, Mode: Unchanged},
			{Topic: Topic{Kind: AddrTopic}},
			{Topic: Topic{Kind: NamesTopic}, Mode: Denied, Reason: "no", Forbidden: true},
		},
	}
	message := &musterpb.FollowFrame{
		Revision: 9, AuthEnabled: true, AuthRevision: 3, Age: 1e9, Ack: 4, Synced: 5,
		Cluster: &musterpb.Cluster{
			History: "h", Dc: []byte("us"), LinksKnown: true,
			Links: []*musterpb.Cluster_Link{{Name: []byte("eu"), Heard: 8, Cursor: []byte("{}")}},
		},
		Updates: []*musterpb.Update{
			{
				Kind: musterpb.Topic_SERVICE, Dc: []byte("dc"), Ns: []byte("ns"), Name: []byte("w\xffb"),
				Mode: musterpb.Update_COMPLETE, Digest: 1 << 63, Revision: 8,
				Removed: []*musterpb.Record{{Kind: musterpb.Record_INSTANCE, Dc: []byte("eu"), Ns: []byte("ns"), Service: []byte("web"), Id: []byte("a")}},
				Records: []*musterpb.Record{
					{
						Kind: musterpb.Record_INSTANCE, Dc: []byte("eu"), Ns: []byte("ns"), Service: []byte("web"), Id: []byte("a"),
						Value: []byte("v"), Health: []byte("h"), Override: []byte("o"), Lease: -1, Suspect: true, Address: []byte("192.0.2.1"),
						Details: []byte("d"), PolicyRevision: 6, Revision: 7, Registered: 2, Suspected: 3,
					},
					{Kind: musterpb.Record_POLICY, Serving: true},
					{Kind: musterpb.Record_HOST, Lost: true},
					{Kind: musterpb.Record_NAMESPACE, Early: true},
					{Kind: musterpb.Record_ALIAS},
					{Kind: musterpb.Record_NAME},
				},
			},
			{Kind: musterpb.Topic_BASE, Mode: musterpb.Update_DELTA},
			{Kind: musterpb.Topic_NODE, Mode: musterpb.Update_UNCHANGED},
			{Kind: musterpb.Topic_ADDRESS},
			{Kind: musterpb.Topic_NAMES, Mode: musterpb.Update_DENIED, Reason: []byte("no"), Forbidden: true},
		},
	}
	checkSameFrame(t, frame, message)
	checkSameFrame(t, Frame{Current: true, Cluster: &Cluster{Filtered: true}},
		&musterpb.FollowFrame{Current: true, Cluster: &musterpb.Cluster{Filtered: true}})
}

func checkSameFrame(t *testing.T, frame Frame, message *musterpb.FollowFrame) {
	t.Helper()
	got := new(musterpb.FollowFrame)
	if err := proto.Unmarshal(frame.Append(nil), got); err != nil || !proto.Equal(got, message) {
		t.Errorf("the generated code decodes %v, %v\nwant %v", got, err, message)
	}
	encoded, err := proto.Marshal(message)
	if err != nil {
		t.Fatal(err)
	}
	if got, err := DecodeFrame(encoded); err != nil || !reflect.DeepEqual(got, frame) {
		t.Errorf("DecodeFrame returns %+v, %v\nwant %+v", got, err, frame)
	}
}

// BenchmarkFrame compares the hand-written codec with the generated code, on a service with 100
// instances. The generated code is spared the records' hashes, and the conversion after decoding.
func BenchmarkFrame(b *testing.B) {
	records := make([]Record, 100)
	for i := range records {
		records[i] = Record{
			Kind: Instance, NS: "default", Svc: "web", ID: fmt.Sprint("web-", i),
			Value: bytes.Repeat([]byte("v"), 250), Health: bytes.Repeat([]byte("h"), 60),
			Lease: 1 << 60, Serving: true, Addr: "192.0.2.1", Registered: 1000, Rev: 2000,
		}
	}
	frame := Frame{Rev: 2000, Updates: []Update{{Mode: Complete, Records: records}}}
	encoded := frame.Append(nil)
	buf := make([]byte, 0, 2*len(encoded))
	run := func(name string, op func() error) {
		b.Run(name, func(b *testing.B) {
			b.ReportAllocs()
			for b.Loop() {
				if err := op(); err != nil {
					b.Fatal(err)
				}
			}
		})
	}
	run("encode/hand", func() error { frame.Append(buf); return nil })
	run("encode/generated", func() error {
		u := &musterpb.Update{Mode: musterpb.Update_COMPLETE, Records: make([]*musterpb.Record, len(records))}
		for i := range records {
			r := &records[i]
			u.Records[i] = &musterpb.Record{
				Kind: musterpb.Record_Kind(r.Kind), Ns: []byte(r.NS), Service: []byte(r.Svc), Id: []byte(r.ID), Value: r.Value, Health: r.Health,
				Lease: r.Lease, Serving: r.Serving, Address: []byte(r.Addr), Registered: r.Registered, Revision: r.Rev,
			}
		}
		_, err := proto.MarshalOptions{}.MarshalAppend(buf, &musterpb.FollowFrame{Revision: frame.Rev, Updates: []*musterpb.Update{u}})
		return err
	})
	run("decode/hand", func() error { _, err := DecodeFrame(encoded); return err })
	run("decode/generated", func() error { return proto.Unmarshal(encoded, new(musterpb.FollowFrame)) })
}
