package h2load

import (
	"encoding/binary"
	"errors"
	"fmt"
	"strconv"

	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"
)

const (
	frameHeader   = 9
	messagePrefix = 5 // gRPC compression flag and length
	// defaultMaxFrame and defaultWindow are the initial values in RFC 9113.
	defaultMaxFrame = 16384
	defaultWindow   = 65535
	// ourWindow is the receive window of each stream and of the connection.
	ourWindow = 16 << 20
	maxStream = 1<<31 - 1
)

// ErrProtocol is wrapped by errors for peers that violate HTTP/2 or gRPC, or use another protocol.
var ErrProtocol = errors.New("the server does not follow the gRPC protocol")

func protocolError(format string, args ...any) error {
	return fmt.Errorf("%w: %w", ErrProtocol, fmt.Errorf(format, args...))
}

// appendFrame appends a frame's header.
func appendFrame(b []byte, length int, t http2.FrameType, flags http2.Flags, stream uint32) []byte {
	b = append(b, byte(length>>16), byte(length>>8), byte(length), byte(t), byte(flags))
	return binary.BigEndian.AppendUint32(b, stream)
}

func appendSetting(b []byte, id http2.SettingID, v uint32) []byte {
	return binary.BigEndian.AppendUint32(binary.BigEndian.AppendUint16(b, uint16(id)), v)
}

func appendWindowUpdate(b []byte, stream uint32, n int64) []byte {
	return binary.BigEndian.AppendUint32(appendFrame(b, 4, http2.FrameWindowUpdate, 0, stream), uint32(n))
}

// openingBytes returns the client preface, the settings, and the connection's window update.
func openingBytes() []byte {
	b := append([]byte(nil), http2.ClientPreface...)
	b = appendFrame(b, 12, http2.FrameSettings, 0, 0)
	b = appendSetting(b, http2.SettingEnablePush, 0)
	b = appendSetting(b, http2.SettingInitialWindowSize, ourWindow)
	return appendWindowUpdate(b, 0, ourWindow-defaultWindow)
}

// requestHeaders encodes two header blocks for a gRPC method. A connection's first call uses the
// first block, which adds the header fields to the server's HPACK dynamic table. All later calls
// use the second block, which only refers to those table entries.
func requestHeaders(cfg *Config, method string) (first, next []byte) {
	// Static table indexes and the first dynamic index, from RFC 7541, appendix A.
	const (
		staticAuthority, staticPOST, staticPath, staticHTTP = 1, 3, 4, 6
		staticContentType, staticUserAgent                  = 31, 58
		dynamic                                             = 62
		indexed, add                                        = 0x80, 0x40
	)
	first = append(first, indexed|staticPOST, indexed|staticHTTP)
	next = append(next, first...)
	type field struct {
		static      byte // index in the static table, or 0 for a literal name
		name, value string
	}
	fields := []field{
		{static: staticPath, value: method},
		{static: staticAuthority, value: cfg.authority()},
		{static: staticContentType, value: "application/grpc"},
		{static: staticUserAgent, value: "muster-bench"},
		{name: "te", value: "trailers"},
	}
	if cfg.Token != "" {
		fields = append(fields, field{name: "token", value: cfg.Token})
	}
	for i, f := range fields {
		first = append(first, add|f.static)
		if f.static == 0 {
			first = appendHpackString(first, f.name)
		}
		first = appendHpackString(first, f.value)
		// The newest entry of the dynamic table has the lowest index.
		next = append(next, indexed|byte(dynamic+len(fields)-1-i))
	}
	return first, next
}

// withPath returns a copy of a header block whose :path is the given gRPC method. The path is
// encoded as an HPACK literal without indexing.
func withPath(next []byte, method string) []byte {
	const pathAt, literalPath = 2, 4
	b := append([]byte(nil), next[:pathAt]...)
	b = appendHpackString(append(b, literalPath), method)
	return append(b, next[pathAt+1:]...)
}

// appendHpackString appends a string literal without Huffman coding.
func appendHpackString(b []byte, s string) []byte {
	const prefix = 127
	if len(s) < prefix {
		return append(append(b, byte(len(s))), s...)
	}
	b = append(b, prefix)
	n := len(s) - prefix
	for ; n >= 128; n >>= 7 {
		b = append(b, byte(n)|0x80)
	}
	return append(append(b, byte(n)), s...)
}

// A replyHeader holds the relevant fields of a response header block.
type replyHeader struct {
	http    int // :status, 0 in trailers
	hasCode bool
	code    int // grpc-status
	message string
}

// A headerReader decodes header blocks. It caches a few blocks that consist only of table
// references, because their meaning is fixed until another block changes the table.
type headerReader struct {
	dec   *hpack.Decoder
	now   replyHeader
	known [3]struct {
		block []byte
		means replyHeader
	}
	used, next int
}

func newHeaderReader() *headerReader {
	h := &headerReader{}
	h.dec = hpack.NewDecoder(4096, func(f hpack.HeaderField) {
		switch f.Name {
		case ":status":
			h.now.http, _ = strconv.Atoi(f.Value)
		case "grpc-status":
			code, err := strconv.Atoi(f.Value)
			h.now.code, h.now.hasCode = code, err == nil
		case "grpc-message":
			h.now.message = f.Value
		}
	})
	return h
}

func (h *headerReader) read(block []byte) (replyHeader, error) {
	for i := range h.used {
		if k := &h.known[i]; string(k.block) == string(block) {
			return k.means, nil
		}
	}
	h.now = replyHeader{}
	if _, err := h.dec.Write(block); err != nil {
		return h.now, protocolError("headers: %w", err)
	}
	if err := h.dec.Close(); err != nil {
		return h.now, protocolError("headers: %w", err)
	}
	if !isIndexedOnly(block) {
		h.used, h.next = 0, 0
		return h.now, nil
	}
	k := &h.known[h.next]
	k.block, k.means = append(k.block[:0], block...), h.now
	h.next = (h.next + 1) % len(h.known)
	h.used = min(h.used+1, len(h.known))
	return h.now, nil
}

// isIndexedOnly reports whether a block consists of one-byte references to table entries.
func isIndexedOnly(block []byte) bool {
	for _, b := range block {
		if b <= 0x80 || b == 0xff {
			return false
		}
	}
	return true
}
