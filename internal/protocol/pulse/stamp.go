package pulse

import (
	"time"

	"google.golang.org/protobuf/encoding/protowire"

	"github.com/musterhq/muster/internal/base/pbwire"
)

const (
	// Key is the metadata key with which a Watch stream asks for beats and notices.
	Key = "muster-pulse"
	// Version is the version of the protocol.
	Version = "1"

	// Interval is the time between two beats.
	Interval = 5 * time.Second
	// Overdue is how long after a beat a client stops waiting for the next one.
	Overdue = Interval + time.Second

	// BeatID and NoticeID are the watch IDs of beats and notices.
	BeatID   = -3
	NoticeID = -4

	// field is the number of the field that this package adds to a response.
	field = 1000
)

// A Stamp holds the versions of the cluster's state that clients cache, other than keys.
type Stamp struct {
	Index        uint64 // of the member's last applied entry; orders the stamps of one cluster
	AuthEnabled  bool
	AuthRevision uint64
	Generation   uint64 // of the cluster's CAs, or 0 if it has none
	Members      uint64 // a digest of the member list
}

// Same reports whether s and o differ at most in Index.
func (s Stamp) Same(o Stamp) bool {
	s.Index = o.Index
	return s == o
}

// Append appends s to an encoded WatchResponse.
func (s Stamp) Append(response []byte) []byte {
	var scratch [48]byte
	b := pbwire.AppendInt(scratch[:0], 1, s.Index)
	b = pbwire.AppendBool(b, 2, s.AuthEnabled)
	b = pbwire.AppendInt(b, 3, s.AuthRevision)
	b = pbwire.AppendInt(b, 4, s.Generation)
	return appendExtension(response, pbwire.AppendInt(b, 5, s.Members))
}

func decodeStamp(unknown []byte) (s Stamp, ok bool) {
	ok = readExtension(unknown, func(num protowire.Number, v uint64) {
		switch num {
		case 1:
			s.Index = v
		case 2:
			s.AuthEnabled = v != 0
		case 3:
			s.AuthRevision = v
		case 4:
			s.Generation = v
		case 5:
			s.Members = v
		}
	})
	return s, ok
}

func appendExtension(response, body []byte) []byte {
	return protowire.AppendBytes(protowire.AppendTag(response, field, protowire.BytesType), body)
}

// readExtension finds this package's field among the unknown fields of a response, and passes each
// integer in it to visit. It reports whether the field is present and well formed.
func readExtension(unknown []byte, visit func(protowire.Number, uint64)) bool {
	var f pbwire.Field
	var err error
	for f.Num != field || f.Type != protowire.BytesType {
		if len(unknown) == 0 {
			return false
		}
		if f, unknown, err = pbwire.Next(unknown); err != nil {
			return false
		}
	}
	for body := f.Bytes; len(body) > 0; {
		if f, body, err = pbwire.Next(body); err != nil {
			return false
		}
		if f.Type == protowire.VarintType {
			visit(f.Num, f.Uint)
		}
	}
	return true
}
