package follow

import (
	"errors"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/internal/protocol/musterpb"
)

// ErrVersion means that a request is for another version of the protocol.
var ErrVersion = errors.New("unsupported version of the protocol")

// Encode returns the messages that carry r. There are several if r exceeds [MaxRequestBytes].
func (r *Request) Encode() [][]byte {
	const room = MaxRequestBytes - 4*MaxName // leaves space for one more topic and the numbers
	var messages [][]byte
	m, size := new(musterpb.FollowRequest), 0
	flush := func() {
		m.Version = Version
		b, _ := proto.Marshal(m) // cannot fail: the message has no strings
		messages, size = append(messages, b), 0
		m.Reset()
	}
	add := func(list *[]*musterpb.Topic, t Topic, digest uint64) {
		if size > room {
			flush()
		}
		topic := &musterpb.Topic{Kind: musterpb.Topic_Kind(t.Kind), Dc: []byte(t.DC), Ns: []byte(t.NS), Name: []byte(t.Name), Digest: digest}
		*list, size = append(*list, topic), size+1+protowire.SizeBytes(proto.Size(topic))
	}
	for _, t := range r.Unsubscribe {
		add(&m.Unsubscribe, t, 0)
	}
	for _, s := range r.Subscribe {
		add(&m.Subscribe, s.Topic, s.Digest)
	}
	m.Ack, m.Sync = r.Ack, r.Sync
	flush()
	return messages
}

// DecodeRequest decodes one message from a client. It does not validate the topics.
func DecodeRequest(b []byte) (Request, error) {
	var m musterpb.FollowRequest
	if err := proto.Unmarshal(b, &m); err != nil {
		return Request{}, err
	}
	if m.GetVersion() != Version {
		return Request{}, ErrVersion
	}
	r := Request{Ack: m.GetAck(), Sync: m.GetSync()}
	for _, t := range m.GetSubscribe() {
		r.Subscribe = append(r.Subscribe, Subscription{topicOf(t), t.GetDigest()})
	}
	for _, t := range m.GetUnsubscribe() {
		r.Unsubscribe = append(r.Unsubscribe, topicOf(t))
	}
	return r, nil
}

func topicOf(t *musterpb.Topic) Topic {
	return Topic{Kind: enum[TopicKind](uint64(t.GetKind())), DC: string(t.GetDc()), NS: string(t.GetNs()), Name: string(t.GetName())}
}
