package h2load

import (
	"encoding/binary"
	"errors"
	"fmt"
	"time"

	"golang.org/x/net/http2"
)

// feed processes the complete frames in b and returns their total size. The caller must pass the
// remaining bytes again in the next call. An error is fatal to the connection.
func (s *session) feed(b []byte, now time.Duration) (used int, err error) {
	before := s.stats.done
	for len(b)-used >= frameHeader {
		h := b[used:]
		length := int(h[0])<<16 | int(h[1])<<8 | int(h[2])
		t := http2.FrameType(h[3])
		if length > defaultMaxFrame || !s.gotSettings && t != http2.FrameSettings {
			return used, protocolError("invalid preface or frame length: %q", h[:frameHeader])
		}
		if len(h) < frameHeader+length {
			break
		}
		id := binary.BigEndian.Uint32(h[5:]) & maxStream
		if err := s.frame(t, http2.Flags(h[4]), id, h[frameHeader:frameHeader+length], now); err != nil {
			return used, err
		}
		used += frameHeader + length
	}
	if s.unacked > ourWindow/2 {
		s.out = appendWindowUpdate(s.out, 0, s.unacked)
		s.unacked = 0
	}
	if n := s.stats.done - before; n > 0 {
		s.load.done.Add(int64(n))
	}
	return used, nil
}

func (s *session) frame(t http2.FrameType, flags http2.Flags, id uint32, p []byte, now time.Duration) error {
	if s.blockStream != 0 && (t != http2.FrameContinuation || id != s.blockStream) {
		return protocolError("a header block is interrupted by a frame of type %v", t)
	}
	switch t {
	case http2.FrameData:
		return s.data(flags, id, p, now)
	case http2.FrameHeaders:
		p, err := unpad(flags, p)
		if err != nil {
			return err
		}
		if flags.Has(http2.FlagHeadersPriority) {
			if len(p) < 5 {
				return protocolError("invalid HEADERS frame length %d", len(p))
			}
			p = p[5:]
		}
		if !flags.Has(http2.FlagHeadersEndHeaders) {
			s.block, s.blockStream, s.blockFlags = append(s.block[:0], p...), id, flags
			return nil
		}
		return s.replyHeaders(flags, id, p, now)
	case http2.FrameContinuation:
		if s.blockStream == 0 || len(s.block) > 1<<20 {
			return protocolError("unexpected or oversized CONTINUATION frame")
		}
		s.block = append(s.block, p...)
		if flags.Has(http2.FlagContinuationEndHeaders) {
			s.blockStream = 0
			return s.replyHeaders(s.blockFlags, id, s.block, now)
		}
	case http2.FrameRSTStream:
		if len(p) != 4 {
			return protocolError("invalid RST_STREAM frame length %d", len(p))
		}
		if sl := s.slot(id); sl != nil {
			s.end(sl, now, "reset: "+http2.ErrCode(binary.BigEndian.Uint32(p)).String())
		}
	case http2.FrameSettings:
		return s.settings(flags, p)
	case http2.FramePing:
		if len(p) != 8 {
			return protocolError("invalid PING frame length %d", len(p))
		}
		if !flags.Has(http2.FlagPingAck) {
			s.out = append(appendFrame(s.out, 8, http2.FramePing, http2.FlagPingAck, 0), p...)
		}
	case http2.FrameGoAway:
		if len(p) < 8 {
			return protocolError("invalid GOAWAY frame length %d", len(p))
		}
		s.goingAway = true
		if code := http2.ErrCode(binary.BigEndian.Uint32(p[4:])); code != http2.ErrCodeNo {
			return fmt.Errorf("the server ended the connection: %v %s", code, p[8:])
		}
	case http2.FrameWindowUpdate:
		if len(p) != 4 {
			return protocolError("invalid WINDOW_UPDATE frame length %d", len(p))
		}
		n := int64(binary.BigEndian.Uint32(p) & maxStream)
		if id == 0 {
			s.window += n
		} else if sl := s.slot(id); sl != nil {
			sl.window += n
		}
		if len(s.blocked) > 0 {
			s.unblock()
		}
	case http2.FramePushPromise:
		return protocolError("a PUSH_PROMISE frame")
	}
	return nil // unknown frame types must be ignored
}

func (s *session) settings(flags http2.Flags, p []byte) error {
	if flags.Has(http2.FlagSettingsAck) {
		return nil
	}
	if len(p)%6 != 0 {
		return protocolError("invalid SETTINGS frame length %d", len(p))
	}
	for ; len(p) > 0; p = p[6:] {
		v := binary.BigEndian.Uint32(p[2:])
		switch http2.SettingID(binary.BigEndian.Uint16(p)) {
		case http2.SettingHeaderTableSize:
			if v < 4096 {
				return fmt.Errorf("the server's header table size of %d bytes is not supported: at least 4096 bytes are required", v)
			}
		case http2.SettingMaxConcurrentStreams:
			s.maxStreams = int(min(v, maxStream))
		case http2.SettingInitialWindowSize:
			change := int64(v) - s.streamWindow
			s.streamWindow = int64(v)
			for i := range s.slots {
				s.slots[i].window += change
			}
		case http2.SettingMaxFrameSize:
			if v < defaultMaxFrame || v > 1<<24-1 {
				return protocolError("invalid maximum frame size %d", v)
			}
			s.maxFrame = int(v)
		}
	}
	s.gotSettings = true
	s.out = appendFrame(s.out, 0, http2.FrameSettings, http2.FlagSettingsAck, 0)
	s.unblock()
	return nil
}

// unpad removes a frame's padding.
func unpad(flags http2.Flags, p []byte) ([]byte, error) {
	if !flags.Has(http2.FlagDataPadded) { // HEADERS uses the same flag bit
		return p, nil
	}
	if len(p) == 0 || int(p[0]) >= len(p) {
		return nil, protocolError("frame padding exceeds the frame length")
	}
	return p[1 : len(p)-int(p[0])], nil
}

func (s *session) data(flags http2.Flags, id uint32, p []byte, now time.Duration) error {
	s.unacked += int64(len(p))
	s.stats.bytes += uint64(len(p))
	sl := s.slot(id)
	if sl == nil {
		return nil // the stream has ended
	}
	if sl.unread += int64(len(p)); sl.unread > ourWindow/2 {
		s.out = appendWindowUpdate(s.out, id, sl.unread)
		sl.unread = 0
	}
	p, err := unpad(flags, p)
	if err != nil {
		return err
	}
	if s.cfg.Stream || s.receive != nil {
		if err := s.messages(sl, p, now); err != nil {
			return err
		}
	}
	if flags.Has(http2.FlagDataEndStream) {
		s.end(sl, now, "ended without trailers")
	}
	return nil
}

// messages splits a stream's data into gRPC messages and handles each.
func (s *session) messages(sl *slot, p []byte, now time.Duration) error {
	joined := len(sl.partial) > 0
	if joined {
		sl.partial = append(sl.partial, p...)
		p = sl.partial
	}
	before := len(p)
	for len(p) >= messagePrefix {
		n := int(binary.BigEndian.Uint32(p[1:]))
		if p[0] != 0 {
			return fmt.Errorf("the server sent a compressed message: %w", errors.ErrUnsupported)
		}
		if n > maxMessage {
			return protocolError("a message of %d bytes", n)
		}
		if len(p)-messagePrefix < n {
			break
		}
		failure := ""
		if s.receive != nil {
			if err := s.receive(sl.client, p[messagePrefix:messagePrefix+n], now); err != nil {
				failure = err.Error()
			}
		}
		switch {
		case s.cfg.Push:
			if failure != "" {
				s.stats.fail(failure)
			}
		case s.cfg.Stream:
			s.answered(sl, now, failure)
		// Count the failure now; the unary call ends only when its trailers arrive.
		case failure != "":
			sl.failed = true
			s.stats.fail(failure)
		}
		p = p[messagePrefix+n:]
	}
	// Save the remaining bytes for the next call. Skip the copy if sl.partial already holds exactly
	// those bytes, because they may be many.
	if !joined || len(p) < before {
		sl.partial = append(sl.partial[:0], p...)
	}
	return nil
}

func (s *session) replyHeaders(flags http2.Flags, id uint32, block []byte, now time.Duration) error {
	a, err := s.headers.read(block)
	if err != nil {
		return err
	}
	sl := s.slot(id)
	if sl == nil {
		return nil
	}
	if a.http != 0 {
		sl.http = a.http
	}
	if !flags.Has(http2.FlagHeadersEndStream) {
		return nil
	}
	failure := ""
	switch {
	case sl.http != 200:
		failure = fmt.Sprintf("HTTP status %d", sl.http)
	case !a.hasCode:
		failure = "no grpc-status"
	case a.code != 0:
		failure = fmt.Sprintf("%s: %s", codeName(a.code), a.message)
	}
	if failure == "" && sl.failed {
		sl.waiting = false // this call's failure was counted earlier, so do not count it again
		s.idle = append(s.idle, sl.client)
	}
	s.end(sl, now, failure)
	return nil
}
