package follow

import (
	"bytes"
	"fmt"
	"reflect"
	"strings"
	"testing"
	"time"
)

func sampleFrame() Frame {
	web := Topic{Kind: ServiceTopic, NS: "default", Name: "web"}
	key := Key{Kind: Instance, DC: "eu", NS: "default", Svc: "web", ID: "a"}
	return Frame{
		Rev: 9, Auth: Auth{true, 3}, Current: true, Age: time.Second, Ack: 4, Synced: 5,
		Cluster: &Cluster{History: "h", DC: "us", LinksKnown: true, Filtered: true, Links: []Link{{"eu", time.Unix(7, 8), []byte("{}")}, {Name: "new"}}},
		Updates: []Update{
			{Topic: web, Mode: Complete, Digest: 1 << 63, Rev: 8, Removed: []Key{key}, Records: []Record{{
				Key: key, Value: bytes.Repeat([]byte("v"), 200), Health: []byte("h"), Override: []byte("o"), Lease: -1,
				Suspect: true, Serving: true, Addr: "192.0.2.1", Lost: true, PolicyRev: 6, Rev: 7,
			}}},
			{Topic: Topic{Kind: NamesTopic, DC: "eu"}, Mode: Denied, Reason: "no", Forbidden: true},
		},
	}
}

func TestFrameSurvivesEncoding(t *testing.T) {
	want := sampleFrame()
	laterField := []byte{0xf8, 0x07, 1}
	if got, err := DecodeFrame(append(want.Append(nil), laterField...)); err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, %v\nwant %+v", got, err, want)
	}
}

// Members of different releases must compute the same digests, or every client would download all
// its topics again during an upgrade.
func TestRecordHashIsStableAndIgnoresTheRevision(t *testing.T) {
	r := sampleFrame().Updates[0].Records[0]
	for r.Rev = range 2 {
		if _, hash := r.Append([]byte("earlier bytes")); hash != 0x4d2e50cad9ca8c4 {
			t.Errorf("hash %#x", hash)
		}
	}
}

func TestLargeRequestIsSplitInOrder(t *testing.T) {
	want := Request{Ack: 1 << 63, Sync: 1 << 63}
	for i := range 300 {
		long := strings.Repeat("x", MaxName)
		topic := Topic{Kind: NodeTopic, DC: long, NS: long, Name: fmt.Sprintf("%0*d", MaxName, i)}
		want.Unsubscribe, want.Subscribe = append(want.Unsubscribe, topic), append(want.Subscribe, Subscription{topic, 1 << 63})
	}
	var got Request
	for _, b := range want.Encode() {
		r, err := DecodeRequest(b)
		if err != nil || len(b) > MaxRequestBytes || got.Sync != 0 || len(got.Subscribe) > 0 && len(r.Unsubscribe) > 0 {
			t.Fatalf("a message of %d bytes is too large or out of order: %v", len(b), err)
		}
		got = Request{append(got.Subscribe, r.Subscribe...), append(got.Unsubscribe, r.Unsubscribe...), r.Ack, r.Sync}
	}
	if !reflect.DeepEqual(got, want) {
		t.Error("the messages do not add up to the request")
	}
}

func TestFrameIsSplitAtEverySize(t *testing.T) {
	for _, size := range []int{0, smallFrame, smallFrame + 1, MaxPieceBytes, MaxPieceBytes + 1, 2 * MaxPieceBytes} {
		want := bytes.Repeat([]byte("abc"), size)[:size]
		var got, flags []byte
		_ = SendFrame(func(m []byte) error {
			if len(m) > 1+MaxPieceBytes {
				t.Errorf("a message of %d bytes", len(m))
			}
			got, flags = append(got, m[1:]...), append(flags, m[0])
			return nil
		}, want[:size/3], nil, want[size/3:])
		if !bytes.Equal(got, want) || bytes.IndexByte(flags, 0) != len(flags)-1 {
			t.Errorf("%d bytes arrive as %d, with the flags %v", size, len(got), flags)
		}
	}
}

func FuzzDecodeFrame(f *testing.F) {
	sample := sampleFrame()
	f.Add(sample.Append(nil))
	f.Fuzz(func(t *testing.T, b []byte) {
		frame, err := DecodeFrame(b)
		if err != nil {
			return
		}
		encoded := frame.Append(nil)
		if again, err := DecodeFrame(encoded); err != nil || !bytes.Equal(again.Append(nil), encoded) {
			t.Errorf("%+v becomes %+v, %v", frame, again, err)
		}
	})
}

func FuzzDecodeRequest(f *testing.F) {
	sample := Request{Subscribe: []Subscription{{Topic{Kind: AddrTopic, Name: "::1"}, 1}}, Unsubscribe: []Topic{{Kind: BaseTopic}}, Ack: 1, Sync: 2}
	f.Add(sample.Encode()[0])
	f.Fuzz(func(t *testing.T, b []byte) {
		r, err := DecodeRequest(b)
		if err != nil || len(b) > MaxRequestBytes/2 {
			return
		}
		for _, s := range r.Subscribe {
			_ = s.Topic.Validate() // must not panic
		}
		if again, err := DecodeRequest(r.Encode()[0]); err != nil || !reflect.DeepEqual(again, r) {
			t.Errorf("%+v becomes %+v, %v", r, again, err)
		}
	})
}
