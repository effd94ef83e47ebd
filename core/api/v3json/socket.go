package v3json

import (
	"bytes"
	"context"
	"io"
	"net/http"
	"slices"
	"strings"

	"github.com/coder/websocket"

	"github.com/musterhq/muster/internal/budget"
)

// isSocket tells whether a request asks for a WebSocket, as which browsers open streams. What isn't one to core/access must be
// none here: it would be open to any site.
func isSocket(q *http.Request) bool {
	return strings.EqualFold(q.Header.Get("Upgrade"), "websocket")
}

// serveSocket has a handler answer a WebSocket, as etcd does: the client's messages are the lines of a POST's body, and
// each line of the answer is a message. Whose site the client is from has been looked at by the door.
func (g *Gateway) serveSocket(w http.ResponseWriter, q *http.Request, h http.HandlerFunc) {
	g.sockets.Add(1)
	defer g.sockets.Done()
	conn, err := websocket.Accept(w, q, &websocket.AcceptOptions{
		InsecureSkipVerify: true,               // see above
		Subprotocols:       []string{"Bearer"}, // what comes after it is a token
	})
	if err != nil {
		return // the client has been told
	}
	defer func() { _ = conn.CloseNow() }() // it may have ended by itself
	conn.SetReadLimit(g.longest)
	ctx, cancel := context.WithCancel(q.Context())
	defer cancel()

	requests, lines := io.Pipe() // closing one never fails
	defer func() { _ = requests.Close() }()
	g.sockets.Go(func() {
		for {
			err := forward(ctx, conn, lines)
			if err == nil && !slices.Contains(bothWays, q.URL.Path) {
				_ = lines.Close() // one request is all there is to say: in etcd it waits for an end, and the client for an answer
			}
			if err != nil {
				cancel() // the client has gone, or the answer is complete
				_ = lines.Close()
				return
			}
		}
	})

	post := q.Clone(ctx)
	post.Method, post.Body, post.ContentLength = http.MethodPost, requests, -1
	answer := &socketWriter{ctx: ctx, conn: conn, header: http.Header{}}
	h(answer, post)
	if answer.send() == nil { // a last line needs no end
		_ = conn.Close(websocket.StatusNormalClosure, "") // the client may have gone
	}
}

// forward writes the client's next message to w as a line.
func forward(ctx context.Context, conn *websocket.Conn, w io.Writer) error {
	_, r, err := conn.Reader(ctx)
	if err != nil {
		return err
	}
	meter := budget.NewMeter(ctx, r)
	defer meter.Close()
	message, err := io.ReadAll(meter)
	if err != nil {
		return err
	}
	_, err = w.Write(append(message, '\n'))
	return err
}

// socketWriter sends each line that is written as a message.
type socketWriter struct {
	ctx    context.Context // of the one request it is for
	conn   *websocket.Conn
	header http.Header
	line   []byte
}

func (w *socketWriter) Header() http.Header { return w.header }

// WriteHeader does nothing: errors say in their bodies what they are.
func (w *socketWriter) WriteHeader(int) {}

func (w *socketWriter) Flush() {}

func (w *socketWriter) Write(b []byte) (int, error) {
	n := len(b)
	for {
		head, rest, ended := bytes.Cut(b, []byte{'\n'})
		if len(w.line) == 0 && len(head) > budget.Small {
			// The gateway writes each message in one call, so a large one needs no copy.
			if err := w.conn.Write(w.ctx, websocket.MessageText, head); err != nil {
				return 0, err
			}
		} else {
			w.line = append(w.line, head...)
		}
		if !ended {
			return n, nil
		}
		if err := w.send(); err != nil {
			return 0, err
		}
		b = rest
	}
}

func (w *socketWriter) send() error {
	if len(w.line) == 0 {
		return nil
	}
	line := w.line
	if w.line = line[:0]; cap(line) > budget.Small {
		w.line = nil
	}
	return w.conn.Write(w.ctx, websocket.MessageText, line)
}
