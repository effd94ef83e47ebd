package httpx

import (
	"bytes"
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"time"
)

// writeTimeout is how long a write may block before the stream of a stalled client is ended.
const writeTimeout = 30 * time.Second

// WantsEvents reports whether the client asks for server-sent events.
func WantsEvents(r *http.Request) bool {
	return strings.Contains(r.Header.Get("Accept"), "text/event-stream")
}

// IsTransient reports whether a request that failed with status may succeed if it is repeated.
func IsTransient(status int) bool {
	return status == http.StatusServiceUnavailable || status == http.StatusTooManyRequests
}

// DeferStream answers a request for events with an empty stream if the HTTP status is a transient
// error. It reports whether it did. The reason is that a browser's EventSource reconnects after a
// stream has ended, but gives up after any status other than 200.
func DeferStream(w http.ResponseWriter, r *http.Request, status int, text string) bool {
	if !IsTransient(status) || !WantsEvents(r) {
		return false
	}
	setStreamHeaders(w.Header())
	// Ignore the error, because the response ends here anyway.
	_, _ = w.Write(append([]byte("retry: 1000\n"), comment(text)...))
	return true
}

// An EventStream writes server-sent events to W. It is not safe for concurrent use.
type EventStream struct {
	W       http.ResponseWriter
	started bool
}

// Start sets the response's headers. The first write calls it if necessary.
func (s *EventStream) Start() {
	if !s.started {
		s.started = true
		setStreamHeaders(s.W.Header())
		DisableProxyBuffering(s.W.Header())
	}
}

// DisableProxyBuffering marks a response as a stream. By default, nginx delays a response until its
// buffer is full.
func DisableProxyBuffering(h http.Header) { h.Set("X-Accel-Buffering", "no") }

func setStreamHeaders(h http.Header) {
	h.Set("Content-Type", "text/event-stream")
	h.Set("Cache-Control", "no-store")
}

// Started reports whether the response has become a stream.
func (s *EventStream) Started() bool { return s.started }

// Send writes and flushes events that [AppendEvent] has encoded.
func (s *EventStream) Send(events []byte) error {
	s.Start()
	control := http.NewResponseController(s.W)
	_ = control.SetWriteDeadline(time.Now().Add(writeTimeout)) // not every writer has deadlines
	if _, err := s.W.Write(events); err != nil {
		return err
	}
	return control.Flush()
}

// Event sends one event. The id may be empty.
func (s *EventStream) Event(name, id string, data any) error {
	var out bytes.Buffer
	AppendEvent(&out, name, id, data)
	return s.Send(out.Bytes())
}

// Idle sends a comment, after which the stream may stay silent indefinitely.
func (s *EventStream) Idle() error {
	err := s.Comment("present")
	_ = http.NewResponseController(s.W).SetWriteDeadline(time.Time{}) // not every writer has deadlines
	return err
}

// Comment sends a line that clients ignore.
func (s *EventStream) Comment(text string) error { return s.Send(comment(text)) }

func comment(text string) []byte {
	return fmt.Appendf(nil, ": %s\n\n", lineBreaks.Replace(text))
}

var lineBreaks = strings.NewReplacer("\n", " ", "\r", " ")

// AppendEvent appends an event to out. The data must be encodable as JSON, and the id may be empty.
func AppendEvent(out *bytes.Buffer, name, id string, data any) {
	fmt.Fprintf(out, "event: %s\n", name)
	if id != "" {
		fmt.Fprintf(out, "id: %s\n", id)
	}
	out.WriteString("data: ")
	if json.NewEncoder(paddedWriter{out}).Encode(data) != nil {
		out.WriteString("{}\n")
	}
	out.WriteByte('\n')
}

// paddedWriter reserves space for one more line after each write. Appending that line to a large
// event would otherwise double the size of the buffer.
type paddedWriter struct{ out *bytes.Buffer }

func (w paddedWriter) Write(p []byte) (int, error) {
	const line = 128
	w.out.Grow(len(p) + line)
	return w.out.Write(p)
}
