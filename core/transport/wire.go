package transport

import (
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"net"
	"strings"
	"time"
)

const (
	magic              = "MUSTERPR"
	protocolVersion    = 1
	maxFrame           = 65 << 20 // the largest --max-request-bytes plus overhead
	maxJoinRequestSize = 64 << 10 // small, because the sender is not a member yet
	frameHeader        = 8
	// frameStep is the size of the pieces in which a large frame is read and written.
	frameStep    = 1 << 20
	helloSize    = len(magic) + 2 + 24 + 2 // fixed part; URLs and checksum follow
	maxHelloURLs = 4 << 10
)

// connKind identifies the purpose of a connection.
type connKind uint8

const (
	streamConn   connKind = 1
	snapshotConn connKind = 2
	infoConn     connKind = 3 // see FetchInfo
	joinConn     connKind = 4 // see RequestJoin
	queryConn    connKind = 5 // see Transport.Query
)

// A status is the response to a hello.
type status uint8

const (
	statusOK      status = 0
	statusRefused status = 1
	statusRemoved status = 2 // the sender was removed from the cluster
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

var (
	errNotHello = errors.New("not a muster peer connection")
	// ErrRefused wraps a peer's reason for rejecting a connection.
	ErrRefused = errors.New("peer refused the connection")
	// ErrRemoved means that a peer has applied this member's removal.
	ErrRemoved = errors.New("peer reports that this member was removed from the cluster")
)

// A hello is the first message on a connection. Its IDs are 0 for infoConn and joinConn, because
// the sender has no IDs yet.
type hello struct {
	kind              connKind
	cluster, from, to uint64
	// urls are the sender's peer URLs. The receiver needs them if its member list is out of date.
	urls []string
}

func (h hello) encode() []byte {
	urls := strings.Join(h.urls, ",")
	for fit := len(h.urls) - 1; len(urls) > maxHelloURLs; fit-- {
		urls = strings.Join(h.urls[:fit], ",")
	}
	b := append(make([]byte, 0, helloSize+len(urls)+4), magic...)
	b = append(b, protocolVersion, byte(h.kind))
	b = binary.BigEndian.AppendUint64(b, h.cluster)
	b = binary.BigEndian.AppendUint64(b, h.from)
	b = binary.BigEndian.AppendUint64(b, h.to)
	b = binary.BigEndian.AppendUint16(b, uint16(len(urls)))
	b = append(b, urls...)
	return binary.BigEndian.AppendUint32(b, crc32.Checksum(b, castagnoli))
}

func readHello(r io.Reader) (hello, error) {
	b := make([]byte, helloSize, helloSize+64)
	if _, err := io.ReadFull(r, b[:len(magic)]); err != nil {
		return hello{}, fmt.Errorf("%w: %w", errNotHello, err)
	}
	switch first := string(b[:len(magic)]); {
	case first == magic:
	case startsHTTP(first):
		return hello{}, errClient
	default:
		return hello{}, errNotHello
	}
	if _, err := io.ReadFull(r, b[len(magic):]); err != nil {
		return hello{}, fmt.Errorf("%w: %w", errNotHello, err)
	}
	p := b[len(magic):]
	if p[0] != protocolVersion {
		return hello{}, fmt.Errorf("peer uses protocol version %d, but this release uses version %d: upgrade the member that runs the older release", p[0], protocolVersion)
	}
	h := hello{
		kind:    connKind(p[1]),
		cluster: binary.BigEndian.Uint64(p[2:]),
		from:    binary.BigEndian.Uint64(p[10:]),
		to:      binary.BigEndian.Uint64(p[18:]),
	}
	n := int(binary.BigEndian.Uint16(p[26:]))
	if n > maxHelloURLs {
		return hello{}, fmt.Errorf("%w: the URL list is too long (%d bytes)", errNotHello, n)
	}
	b = append(b, make([]byte, n+4)...)
	if _, err := io.ReadFull(r, b[helloSize:]); err != nil {
		return hello{}, fmt.Errorf("%w: %w", errNotHello, err)
	}
	if crc32.Checksum(b[:helloSize+n], castagnoli) != binary.BigEndian.Uint32(b[helloSize+n:]) {
		return hello{}, fmt.Errorf("%w: bad checksum", errNotHello)
	}
	if n > 0 {
		h.urls = strings.Split(string(b[helloSize:helloSize+n]), ",")
	}
	return h, nil
}

// writeStatus answers a hello; reason is empty for OK.
func writeStatus(w io.Writer, s status, reason string) error {
	if len(reason) > 255 {
		reason = reason[:255]
	}
	_, err := w.Write(append([]byte{byte(s), byte(len(reason))}, reason...))
	return err
}

func readStatus(r io.Reader) error {
	var b [2]byte
	if _, err := io.ReadFull(r, b[:]); err != nil {
		return err
	}
	reason := make([]byte, b[1])
	if _, err := io.ReadFull(r, reason); err != nil {
		return err
	}
	switch status(b[0]) {
	case statusOK:
		return nil
	case statusRemoved:
		return fmt.Errorf("%w: %s", ErrRemoved, reason)
	default:
		return fmt.Errorf("%w: %s", ErrRefused, reason)
	}
}

// steadyWriter splits a write into pieces of frameStep bytes and applies writeTimeout to each
// piece, because a large frame may legitimately take longer as a whole.
type steadyWriter struct{ conn net.Conn }

func (w steadyWriter) Write(p []byte) (int, error) {
	n := 0
	for {
		if err := w.conn.SetWriteDeadline(time.Now().Add(writeTimeout)); err != nil {
			return n, err
		}
		m, err := w.conn.Write(p[n:min(len(p), n+frameStep)])
		n += m
		if err != nil || n == len(p) {
			return n, err
		}
	}
}

func writeFrame(w *bufio.Writer, p []byte) error {
	var h [frameHeader]byte
	binary.BigEndian.PutUint32(h[:4], uint32(len(p)))
	binary.BigEndian.PutUint32(h[4:], crc32.Checksum(p, castagnoli))
	if _, err := w.Write(h[:]); err != nil {
		return err
	}
	_, err := w.Write(p)
	return err
}

// readFrame returns the next frame in a new buffer. The buffer grows as data arrives, so a bogus
// length cannot cause a large allocation. onProgress, if not nil, is called after each frameStep
// bytes of a large frame.
func readFrame(r *bufio.Reader, onProgress func()) ([]byte, error) {
	return readFrameUpTo(r, maxFrame, onProgress)
}

func readFrameUpTo(r *bufio.Reader, limit int, onProgress func()) ([]byte, error) {
	var h [frameHeader]byte
	if _, err := io.ReadFull(r, h[:]); err != nil {
		return nil, err
	}
	n := int(binary.BigEndian.Uint32(h[:4]))
	if n > limit {
		return nil, fmt.Errorf("frame of %d bytes is over the limit of %d", n, limit)
	}
	p := make([]byte, 0, min(n, frameStep))
	for len(p) < n {
		at := len(p)
		p = append(p, make([]byte, min(n-at, frameStep))...)
		if _, err := io.ReadFull(r, p[at:]); err != nil {
			return nil, err
		}
		if len(p) < n && onProgress != nil {
			onProgress()
		}
	}
	if crc32.Checksum(p, castagnoli) != binary.BigEndian.Uint32(h[4:]) {
		return nil, errors.New("frame has a bad checksum")
	}
	return p, nil
}
