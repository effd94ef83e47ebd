package inspect

import "github.com/musterhq/muster/internal/base/clip"

// These limits bound a response that lists queue items or topic messages.
const (
	maxPayloads   = 100
	maxPayloadLen = 4 << 10
)

// A payload is the beginning of the value of a queue item or a topic message.
type payload struct {
	Value []byte `json:"value,omitempty"`
	Size  int    `json:"size"`
	// Key is the key that holds the whole value. It is set only if Value is incomplete.
	Key []byte `json:"key,omitempty"`
}

func payloadOf(key, value []byte) payload {
	p := payload{Value: clip.Bytes(value, maxPayloadLen), Size: len(value)}
	if len(p.Value) < p.Size {
		p.Key = key
	}
	return p
}

func (q *query) payloadLimit() int { return int(q.number("limit", 20, 1, maxPayloads)) }
