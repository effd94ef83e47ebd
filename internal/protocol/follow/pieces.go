package follow

import "sync"

// Continued is the first byte of each message of a frame but the last, which begins with 0. Such a
// message may have no other bytes.
const Continued = 1

// smallFrame is the size of the largest frame that gets a buffer of its own instead of a pooled one.
// Thousands of streams may send such a frame at once.
const smallFrame = 4 << 10

var pieces = sync.Pool{New: func() any { return new([1 + MaxPieceBytes]byte) }}

// SendFrame passes the messages of one frame to send. The frame is the concatenation of the parts.
// Only one message is held in memory at a time, and send must not retain it.
func SendFrame(send func(message []byte) error, parts ...[]byte) error {
	size := 0
	for _, part := range parts {
		size += len(part)
	}
	var buf []byte
	if size <= smallFrame {
		buf = make([]byte, 1+size)
	} else {
		pooled := pieces.Get().(*[1 + MaxPieceBytes]byte)
		defer pieces.Put(pooled)
		buf = pooled[:]
	}
	n := 1
	for _, part := range parts {
		for len(part) > 0 {
			if n == len(buf) {
				buf[0], n = Continued, 1
				if err := send(buf); err != nil {
					return err
				}
			}
			copied := copy(buf[n:], part)
			n, part = n+copied, part[copied:]
		}
	}
	buf[0] = 0
	return send(buf[:n])
}
