package sdk

import (
	"bytes"
	"encoding/binary"
	"net"
)

// gRPC sizes its flow-control windows by probing: when data arrives and no probe is outstanding, it
// sends a window update and a ping, and counts the data until the ping is answered. With light
// traffic it probes after nearly every response and event, which adds a write and a read on each
// side, and learns nothing.
//
// Fixed windows would end the probing, but no size suits all streams. With 1 MiB, stalled watches
// hold more memory than with probing, and a snapshot over a long link is still much slower.

// These are from RFC 9113.
const (
	prefaceSize       = 24
	frameHeaderSize   = 9
	frameWindowUpdate = 8
)

const (
	// A probe is a WINDOW_UPDATE frame for the connection, followed by a PING frame.
	probeUpdateHeader = "\x00\x00\x04\x08\x00\x00\x00\x00\x00"
	probePingHeader   = "\x00\x00\x08\x06\x00\x00\x00\x00\x00"
	// probePingData distinguishes gRPC's probes from its keepalive pings, which must not wait.
	probePingData = "\x02\x04\x10\x10\x09\x0e\x07\x07"
	// lightTraffic limits the window update of a probe that may wait. It is so far below the smallest
	// window, 64 KiB, that the member can always send enough to cause the next update.
	lightTraffic = 4 << 10
)

// A probeDelayer holds back a probe that follows little data until gRPC's next window update, which
// is due after a quarter of a window. gRPC sends no other probe meanwhile. Probes during a bulk
// transfer pass at once. Like gRPC's transport, it has one writer.
type probeDelayer struct {
	net.Conn
	held []byte

	// These fields find the boundaries between frames, which need not be those between writes.
	header []byte // the part of a frame header that has been written
	rest   int    // the number of bytes until the next frame header
}

func delayProbes(conn net.Conn) net.Conn { return &probeDelayer{Conn: conn, rest: prefaceSize} }

func (c *probeDelayer) Write(p []byte) (int, error) {
	beginsFrame := c.rest == 0 && len(c.header) == 0 && len(p) >= frameHeaderSize
	switch {
	case !beginsFrame:
	case c.held == nil && isLightProbe(p):
		c.held = bytes.Clone(p)
		return len(p), nil
	case c.held != nil && p[3] == frameWindowUpdate:
		if _, err := c.Conn.Write(c.held); err != nil {
			return 0, err
		}
		c.held = nil
	}
	c.advance(p)
	return c.Conn.Write(p)
}

func isLightProbe(p []byte) bool {
	rest, ok := bytes.CutPrefix(p, []byte(probeUpdateHeader))
	return ok && len(rest) > 4 && binary.BigEndian.Uint32(rest) < lightTraffic &&
		string(rest[4:]) == probePingHeader+probePingData
}

// advance moves the position in the sequence of frames past p.
func (c *probeDelayer) advance(p []byte) {
	for len(p) > c.rest {
		p = p[c.rest:]
		n := min(len(p), frameHeaderSize-len(c.header))
		c.header, p, c.rest = append(c.header, p[:n]...), p[n:], 0
		if len(c.header) == frameHeaderSize {
			c.header, c.rest = c.header[:0], int(binary.BigEndian.Uint32(c.header)>>8)
		}
	}
	c.rest -= len(p)
}
