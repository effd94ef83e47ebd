package v3json

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"net/http"
	"slices"
	"strings"
	"sync"

	"github.com/grpc-ecosystem/grpc-gateway/v2/runtime"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/etcdserverpb/gw"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/internal/base/httpx"
	"github.com/musterhq/muster/internal/limit/budget"
)

// A Service registers a service's routes on the mux, like the generated Register…Handler functions.
type Service func(context.Context, *runtime.ServeMux, *grpc.ClientConn) error

// Config configures a Gateway.
type Config struct {
	// Conn is a connection to the member. Calls on it must use the identity in their context.
	Conn *grpc.ClientConn
	// Services are registered in addition to etcd's core services.
	Services []Service
	// Status converts an authorization error to a gRPC status. If nil, errors are used unchanged.
	Status func(error) error
	// MaxMessageBytes limits the JSON size of one message. Zero means no limit.
	MaxMessageBytes int64
}

// A Gateway translates JSON requests to gRPC calls.
type Gateway struct {
	mux      *runtime.ServeMux
	status   func(error) error
	maxBytes int64
	sockets  sync.WaitGroup // counts WebSockets and their readers, which http.Server does not track
}

// BytesHeader is the header that selects the encoding of bytes: "text", or "base64" (the default).
const BytesHeader = "Muster-Bytes"

// textType is the MIME type that selects textCodec. It is used only within this package.
const textType = "application/x-muster-text"

// New returns a Gateway with the routes of all configured services.
func New(cfg Config) (*Gateway, error) {
	g := &Gateway{status: cfg.Status, maxBytes: cmp.Or(cfg.MaxMessageBytes, math.MaxInt64), mux: runtime.NewServeMux(
		runtime.WithMarshalerOption(runtime.MIMEWildcard, newCodec()),
		runtime.WithMarshalerOption(textType, newTextCodec()),
		runtime.WithIncomingHeaderMatcher(matchHeader),
		runtime.WithForwardResponseRewriter(substituteLarge),
		runtime.WithErrorHandler(func(ctx context.Context, mux *runtime.ServeMux, m runtime.Marshaler, w http.ResponseWriter, q *http.Request, err error) {
			runtime.DefaultHTTPErrorHandler(ctx, mux, m, w, q, clientError(ctx, err))
		}),
		runtime.WithStreamErrorHandler(func(ctx context.Context, err error) *status.Status {
			return runtime.DefaultStreamErrorHandler(ctx, clientError(ctx, err))
		}),
	)}
	if g.status == nil {
		g.status = func(err error) error { return err }
	}
	for _, add := range append([]Service{
		registerUnbounded, gw.RegisterClusterHandler, gw.RegisterMaintenanceHandler, gw.RegisterAuthHandler,
	}, cfg.Services...) {
		// The context is unused, because these functions start no goroutine.
		if err := add(context.Background(), g.mux, cfg.Conn); err != nil {
			return nil, fmt.Errorf("gateway: %w", err)
		}
	}
	return g, nil
}

// registerUnbounded registers the services whose replies can be as large as the store.
func registerUnbounded(ctx context.Context, mux *runtime.ServeMux, conn *grpc.ClientConn) error {
	c := undecodedConn{conn}
	return errors.Join(
		gw.RegisterKVHandlerClient(ctx, mux, pb.NewKVClient(c)),
		gw.RegisterWatchHandlerClient(ctx, mux, pb.NewWatchClient(c)),
		gw.RegisterLeaseHandlerClient(ctx, mux, pb.NewLeaseClient(c)),
	)
}

// matchHeader selects the HTTP headers that are forwarded as gRPC metadata: those that propagate
// traces, the standard ones, and those that begin with Grpc-Metadata-. The last carry etcd's clients'
// tokens and an agent's marks, and can set nothing that a gRPC client cannot.
func matchHeader(header string) (string, bool) {
	switch header {
	case "Traceparent", "Tracestate", "Baggage":
		return strings.ToLower(header), true
	}
	return runtime.LegacyHeaderMatcher(header)
}

// Mux is the client port's router.
type Mux interface {
	http.Handler
	Handle(pattern string, handler http.Handler)
}

// Wait returns once all WebSockets have ended. Each ends with its request's context.
func (g *Gateway) Wait() { g.sockets.Wait() }

// bidiPaths are the paths of the bidirectional streams.
var bidiPaths = []string{"/v3/watch", "/v3/lease/keepalive"}

// Register mounts the gateway. Requests under etcd's older prefixes are rerouted to /v3/.
func (g *Gateway) Register(mux Mux) {
	mux.Handle("/v3/", g)
	for _, both := range bidiPaths {
		mux.Handle(both, g)
	}
	mux.Handle("/v3/auth/authenticate", g) // a separate route, because it needs no credentials
	for _, old := range []string{"/v3alpha/", "/v3beta/"} {
		mux.Handle(old, http.HandlerFunc(func(w http.ResponseWriter, q *http.Request) {
			renamed := q.Clone(q.Context())
			renamed.URL.Path = "/v3/" + strings.TrimPrefix(q.URL.Path, old)
			renamed.URL.RawPath = ""
			mux.ServeHTTP(w, renamed)
		}))
	}
}

// ServeHTTP implements http.Handler.
func (g *Gateway) ServeHTTP(w http.ResponseWriter, q *http.Request) {
	if httpx.IsWebSocket(q) {
		g.serveSocket(w, q, g.serve)
		return
	}
	if slices.Contains(bidiPaths, q.URL.Path) {
		// Without full duplex, HTTP/1 delays responses until the request body ends, and may discard
		// part of the body. Half-duplex clients are unaffected.
		_ = http.NewResponseController(w).EnableFullDuplex() // HTTP/2 is always full duplex
	}
	g.serve(w, q)
}

func (g *Gateway) serve(w http.ResponseWriter, q *http.Request) {
	switch how := q.Header.Get(BytesHeader); how {
	case "", "base64":
		// Treat every body as JSON, because curl sends the content type of a form by default.
		q.Header.Del("Accept")
		q.Header.Del("Content-Type")
	case "text":
		q.Header.Set("Accept", textType)
		q.Header.Set("Content-Type", textType)
	default:
		g.writeError(w, q, status.Errorf(codes.InvalidArgument, "header %s: invalid value %q: use text or base64", BytesHeader, how))
		return
	}
	ctx, cancel := context.WithCancelCause(withResponse(q.Context(), w))
	defer cancel(nil)
	q = q.WithContext(ctx)
	b := &body{ReadCloser: q.Body, cancel: cancel, maxBytes: g.maxBytes}
	// Only a streamed body needs a meter, which charges its messages to the memory budget. Other
	// bodies are already charged.
	if slices.Contains(bidiPaths, q.URL.Path) && !httpx.IsWebSocket(q) {
		b.meter = budget.NewMeter(ctx, q.Body)
		defer b.meter.Close()
	}
	q.Body = b
	if slices.Contains(streamPaths, q.URL.Path) {
		httpx.DisableProxyBuffering(w.Header())
	}
	g.mux.ServeHTTP(w, q)
}

// body wraps a request body and cancels the request if a message cannot be decoded. The generated
// stream handlers report no error in that case, so the client would wait forever.
type body struct {
	io.ReadCloser
	meter          *budget.Meter // nil unless the body is a stream of messages
	cancel         context.CancelCauseFunc
	read, maxBytes int64 // bytes read since the last message, and their limit
	objects        objectCounter
}

func (b *body) Read(p []byte) (int, error) {
	if b.read > b.maxBytes {
		return 0, &http.MaxBytesError{Limit: b.maxBytes}
	}
	var from io.Reader = b.ReadCloser
	if b.meter != nil {
		from = b.meter
	}
	n, err := from.Read(p)
	b.read += int64(n)
	b.objects.read(p[:n])
	if b.objects.mostlyEmpty(b.read) {
		return 0, errEmptyObjects
	}
	return n, err
}

// An unreadableError is the cancellation cause of a request whose body could not be decoded.
type unreadableError struct{ error }

func (b *body) abort(err error) { b.cancel(unreadableError{err}) }

// clientError returns the decoding error that canceled ctx, if any, and otherwise err.
func clientError(ctx context.Context, err error) error {
	if bad, ok := errors.AsType[unreadableError](context.Cause(ctx)); ok {
		return status.Error(codes.InvalidArgument, bad.Error())
	}
	return err
}

// Refuse implements access.Refuser. It reports err as the equivalent gRPC call would.
func (g *Gateway) Refuse(w http.ResponseWriter, q *http.Request, _ int, err error) {
	handler := func(w http.ResponseWriter, q *http.Request) { g.writeError(w, q, g.status(err)) }
	if httpx.IsWebSocket(q) {
		// Send the error over the WebSocket: scripts cannot read the response to a failed upgrade.
		g.serveSocket(w, q, handler)
		return
	}
	handler(w, q)
}

// streamPaths are the paths that respond with lines of {"result":…}, and report an error as a final
// line of {"error":…}.
var streamPaths = append(bidiPaths, "/v3/maintenance/snapshot", "/v3/election/observe")

func (g *Gateway) writeError(w http.ResponseWriter, q *http.Request, err error) {
	codec, _ := runtime.MarshalerForRequest(g.mux, q)
	if slices.Contains(streamPaths, q.URL.Path) {
		ctx := runtime.NewServerMetadataContext(q.Context(), runtime.ServerMetadata{})
		runtime.ForwardResponseStream(ctx, g.mux, codec, w, q, func() (proto.Message, error) { return nil, err })
		return
	}
	runtime.HTTPError(q.Context(), g.mux, codec, w, q, err)
}
