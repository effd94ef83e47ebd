package follow

import (
	"math"
	"time"

	"google.golang.org/protobuf/encoding/protowire"

	"github.com/musterhq/muster/internal/base/pbwire"
)

// The field numbers of updates, which begin with those of their topic.
const (
	topicKind = iota + 1
	topicDC
	topicNS
	topicName
	topicDigest
	updateMode
	updateRev
	updateRecord
	updateRemoved
	updateReason
	updateForbidden
)

// The field numbers of frames.
const (
	frameRev = iota + 1
	frameCluster
	frameAuthEnabled
	frameAuthRevision
	frameCurrent
	frameAge
	frameAck
	frameSynced
	frameUpdate
)

// The field numbers of clusters.
const (
	clusterHistory = iota + 1
	clusterDC
	clusterLink
	clusterLinksKnown
	clusterFiltered
)

// The field numbers of links.
const (
	linkName = iota + 1
	linkHeard
	linkCursor
)

func appendString[T string | []byte](b []byte, num protowire.Number, s T) []byte {
	if len(s) == 0 {
		return b
	}
	return append(protowire.AppendVarint(protowire.AppendTag(b, num, protowire.BytesType), uint64(len(s))), s...)
}

// appendMessage appends a length-delimited field whose content is appended by fill.
func appendMessage(b []byte, num protowire.Number, fill func([]byte) []byte) []byte {
	b, at := pbwire.BeginMessage(b, num)
	return pbwire.EndMessage(fill(b), at)
}

func eachField(b []byte, fn func(pbwire.Field) error) error {
	for len(b) > 0 {
		f, rest, err := pbwire.Next(b)
		if err == nil {
			err = fn(f)
		}
		if err != nil {
			return err
		}
		b = rest
	}
	return nil
}

// enum converts v so that a value out of range does not become a known one.
func enum[T ~uint8](v uint64) T { return T(min(v, math.MaxUint8)) }

func (t *Topic) append(b []byte) []byte {
	b = pbwire.AppendInt(b, topicKind, uint64(t.Kind))
	b = appendString(b, topicDC, t.DC)
	b = appendString(b, topicNS, t.NS)
	return appendString(b, topicName, t.Name)
}

// decodeField sets the field f of t, if it is one.
func (t *Topic) decodeField(f pbwire.Field) {
	switch f.Num {
	case topicKind:
		t.Kind = enum[TopicKind](f.Uint)
	case topicDC:
		t.DC = string(f.Bytes)
	case topicNS:
		t.NS = string(f.Bytes)
	case topicName:
		t.Name = string(f.Bytes)
	}
}

// AppendRecord appends r to the body of an update, and returns the hash of r's content.
func AppendRecord(body []byte, r *Record) (_ []byte, hash uint64) {
	body = appendMessage(body, updateRecord, func(b []byte) []byte {
		b, hash = r.Append(b)
		return b
	})
	return body, hash
}

// AppendRemoved appends the key of a removed record to the body of an update.
func AppendRemoved(body []byte, k Key) []byte { return appendMessage(body, updateRemoved, k.append) }

// AppendUpdate appends u to an encoded frame. The body, which may be nil, holds further records and
// removed keys from [AppendRecord] and [AppendRemoved]. The bytes that are appended do not depend on
// the frame, so many frames can share them.
func AppendUpdate(frame []byte, u *Update, body []byte) []byte {
	return appendMessage(frame, frameUpdate, func(b []byte) []byte {
		b = pbwire.AppendInt(u.Topic.append(b), topicDigest, u.Digest)
		b = pbwire.AppendInt(b, updateMode, uint64(u.Mode))
		b = pbwire.AppendInt(b, updateRev, u.Rev)
		b = appendString(b, updateReason, u.Reason)
		b = pbwire.AppendBool(b, updateForbidden, u.Forbidden)
		for i := range u.Records {
			b, _ = AppendRecord(b, &u.Records[i])
		}
		for _, k := range u.Removed {
			b = AppendRemoved(b, k)
		}
		return append(b, body...)
	})
}

func decodeUpdate(b []byte) (u Update, err error) {
	err = eachField(b, func(f pbwire.Field) (err error) {
		var r Record
		switch f.Num {
		case topicDigest:
			u.Digest = f.Uint
		case updateMode:
			u.Mode = enum[Mode](f.Uint)
		case updateRev:
			u.Rev = int64(f.Uint)
		case updateRecord:
			r, err = DecodeRecord(f.Bytes)
			u.Records = append(u.Records, r)
		case updateRemoved:
			r, err = DecodeRecord(f.Bytes)
			u.Removed = append(u.Removed, r.Key)
		case updateReason:
			u.Reason = string(f.Bytes)
		case updateForbidden:
			u.Forbidden = f.Uint != 0
		default:
			u.Topic.decodeField(f)
		}
		return err
	})
	return u, err
}

// Append appends the encoding of f to b. Cluster may be nil. More updates may be appended with
// [AppendUpdate].
func (f *Frame) Append(b []byte) []byte {
	b = pbwire.AppendInt(b, frameRev, f.Rev)
	if f.Cluster != nil {
		b = appendMessage(b, frameCluster, f.Cluster.append)
	}
	b = pbwire.AppendBool(b, frameAuthEnabled, f.Auth.Enabled)
	b = pbwire.AppendInt(b, frameAuthRevision, f.Auth.Revision)
	b = pbwire.AppendBool(b, frameCurrent, f.Current)
	b = pbwire.AppendInt(b, frameAge, int64(f.Age))
	b = pbwire.AppendInt(b, frameAck, f.Ack)
	b = pbwire.AppendInt(b, frameSynced, f.Synced)
	for i := range f.Updates {
		b = AppendUpdate(b, &f.Updates[i], nil)
	}
	return b
}

// DecodeFrame decodes a whole frame. The byte slices of its records alias b.
func DecodeFrame(b []byte) (frame Frame, err error) {
	err = eachField(b, func(f pbwire.Field) (err error) {
		switch f.Num {
		case frameRev:
			frame.Rev = int64(f.Uint)
		case frameCluster:
			frame.Cluster, err = decodeCluster(f.Bytes)
		case frameAuthEnabled:
			frame.Auth.Enabled = f.Uint != 0
		case frameAuthRevision:
			frame.Auth.Revision = f.Uint
		case frameCurrent:
			frame.Current = f.Uint != 0
		case frameAge:
			frame.Age = time.Duration(min(f.Uint, math.MaxInt64))
		case frameAck:
			frame.Ack = f.Uint
		case frameSynced:
			frame.Synced = f.Uint
		case frameUpdate:
			var u Update
			u, err = decodeUpdate(f.Bytes)
			frame.Updates = append(frame.Updates, u)
		}
		return err
	})
	return frame, err
}

func (c *Cluster) append(b []byte) []byte {
	b = appendString(b, clusterHistory, c.History)
	b = appendString(b, clusterDC, c.DC)
	for _, l := range c.Links {
		b = appendMessage(b, clusterLink, func(b []byte) []byte {
			b = appendString(b, linkName, l.Name)
			if !l.Heard.IsZero() {
				b = pbwire.AppendInt(b, linkHeard, l.Heard.UnixNano())
			}
			return appendString(b, linkCursor, l.Cursor)
		})
	}
	return pbwire.AppendBool(pbwire.AppendBool(b, clusterLinksKnown, c.LinksKnown), clusterFiltered, c.Filtered)
}

func decodeCluster(b []byte) (*Cluster, error) {
	c := new(Cluster)
	return c, eachField(b, func(f pbwire.Field) error {
		switch f.Num {
		case clusterHistory:
			c.History = string(f.Bytes)
		case clusterDC:
			c.DC = string(f.Bytes)
		case clusterLink:
			l, err := decodeLink(f.Bytes)
			c.Links = append(c.Links, l)
			return err
		case clusterLinksKnown:
			c.LinksKnown = f.Uint != 0
		case clusterFiltered:
			c.Filtered = f.Uint != 0
		}
		return nil
	})
}

func decodeLink(b []byte) (l Link, err error) {
	err = eachField(b, func(f pbwire.Field) error {
		switch {
		case f.Num == linkName:
			l.Name = string(f.Bytes)
		case f.Num == linkHeard && f.Uint != 0:
			l.Heard = time.Unix(0, int64(f.Uint))
		case f.Num == linkCursor:
			l.Cursor = append([]byte(nil), f.Bytes...) // a cluster outlives its frame
		}
		return nil
	})
	return l, err
}
