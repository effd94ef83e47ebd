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
	"go.etcd.io/etcd/api/v3/etcdserverpb/gw"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/internal/budget"
)

// Service puts a service's routes on the mux, as the generated Register…Handler functions do.
type Service func(context.Context, *runtime.ServeMux, *grpc.ClientConn) error

// Config is what a Gateway needs.
type Config struct {
	// Conn reaches the member in the name of whose request a call's context is.
	Conn *grpc.ClientConn
	// Services come beside etcd's core ones.
	Services []Service
	// Status makes a gRPC status of a refusal at the door. Nil: it is one.
	Status func(error) error
	// Longest is how many bytes of JSON a message may have. Default: any number.
	Longest int64
}

// Gateway serves JSON.
type Gateway struct {
	mux     *runtime.ServeMux
	status  func(error) error
	longest int64
	sockets sync.WaitGroup // WebSockets and who reads them: no http.Server knows of these
}

// BytesHeader says how a client writes bytes: "text", or "base64" as without it.
const BytesHeader = "Muster-Bytes"

// textType chooses the codec for text. It never leaves this package.
const textType = "application/x-muster-text"

// New makes a Gateway.
func New(cfg Config) (*Gateway, error) {
	g := &Gateway{status: cfg.Status, longest: cmp.Or(cfg.Longest, math.MaxInt64), mux: runtime.NewServeMux(
		runtime.WithMarshalerOption(runtime.MIMEWildcard, newCodec()),
		runtime.WithMarshalerOption(textType, newTextCodec()),
		runtime.WithIncomingHeaderMatcher(passOn),
		runtime.WithErrorHandler(func(ctx context.Context, mux *runtime.ServeMux, m runtime.Marshaler, w http.ResponseWriter, q *http.Request, err error) {
			runtime.DefaultHTTPErrorHandler(ctx, mux, m, w, q, reason(ctx, err))
		}),
		runtime.WithStreamErrorHandler(func(ctx context.Context, err error) *status.Status {
			return runtime.DefaultStreamErrorHandler(ctx, reason(ctx, err))
		}),
	)}
	if g.status == nil {
		g.status = func(err error) error { return err }
	}
	for _, add := range append([]Service{
		gw.RegisterKVHandler, gw.RegisterWatchHandler, gw.RegisterLeaseHandler,
		gw.RegisterClusterHandler, gw.RegisterMaintenanceHandler, gw.RegisterAuthHandler,
	}, cfg.Services...) {
		// The context would end a goroutine that these functions don't start.
		if err := add(context.Background(), g.mux, cfg.Conn); err != nil {
			return nil, fmt.Errorf("gateway: %w", err)
		}
	}
	return g, nil
}

// passOn chooses the headers that become a call's metadata: beside the library's own those that say which trace a request
// belongs to.
func passOn(header string) (string, bool) {
	switch header {
	case "Traceparent", "Tracestate", "Baggage":
		return strings.ToLower(header), true
	}
	return runtime.DefaultHeaderMatcher(header)
}

// Mux is the client port's router.
type Mux interface {
	http.Handler
	Handle(pattern string, handler http.Handler)
}

// Wait returns once all WebSockets have ended, which they do with their requests' contexts.
func (g *Gateway) Wait() { g.sockets.Wait() }

// bothWays are the streams in which requests and answers take turns for as long as the client likes.
var bothWays = []string{"/v3/watch", "/v3/lease/keepalive"}

// Register mounts the gateway. A request under one of etcd's older names goes through the router again under the new one.
func (g *Gateway) Register(mux Mux) {
	mux.Handle("/v3/", g)
	for _, both := range bothWays {
		mux.Handle(both, g)
	}
	mux.Handle("/v3/auth/authenticate", g) // who logs in isn't known yet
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
	if isSocket(q) {
		g.serveSocket(w, q, g.serve)
		return
	}
	if slices.Contains(bothWays, q.URL.Path) {
		// Else HTTP/1 would hold the answers back until the client has said all, and lose some of that. A client that
		// can't do with that reads no answer before.
		_ = http.NewResponseController(w).EnableFullDuplex() // HTTP/2 always is
	}
	g.serve(w, q)
}

func (g *Gateway) serve(w http.ResponseWriter, q *http.Request) {
	switch how := q.Header.Get(BytesHeader); how {
	case "", "base64":
		// Whatever type a client names, it is JSON: curl says it sends a form.
		q.Header.Del("Accept")
		q.Header.Del("Content-Type")
	case "text":
		q.Header.Set("Accept", textType)
		q.Header.Set("Content-Type", textType)
	default:
		g.answer(w, q, status.Errorf(codes.InvalidArgument, "header %s: %q is neither text nor base64", BytesHeader, how))
		return
	}
	ctx, cancel := context.WithCancelCause(q.Context())
	defer cancel(nil)
	q = q.WithContext(ctx)
	b := &body{ReadCloser: q.Body, cancel: cancel, longest: g.longest}
	if slices.Contains(bothWays, q.URL.Path) && !isSocket(q) { // other bodies are metered already
		b.meter = budget.NewMeter(ctx, q.Body)
		defer b.meter.Close()
	}
	q.Body = b
	g.mux.ServeHTTP(w, q)
}

// body is a request's. The generated code says nothing to whom it doesn't understand in a stream, and leaves him
// waiting for ever: so what can't be read ends the request.
type body struct {
	io.ReadCloser
	meter         *budget.Meter // nil unless the body is a stream of messages
	cancel        context.CancelCauseFunc
	read, longest int64 // bytes since the last message, and how many that may be
	objects       objects
}

func (b *body) Read(p []byte) (int, error) {
	if b.read > b.longest {
		return 0, &http.MaxBytesError{Limit: b.longest}
	}
	var from io.Reader = b.ReadCloser
	if b.meter != nil {
		from = b.meter
	}
	n, err := from.Read(p)
	b.read += int64(n)
	if b.objects.read(p[:n]); b.objects.hollow(b.read) {
		return 0, errHollow
	}
	return n, err
}

// unreadableError is the cause of a request's end.
type unreadableError struct{ error }

func (b *body) unreadable(err error) { b.cancel(unreadableError{err}) }

// reason is what a failed request is told: what it was ended for, if we did.
func reason(ctx context.Context, err error) error {
	var bad unreadableError
	if errors.As(context.Cause(ctx), &bad) {
		return status.Error(codes.InvalidArgument, bad.Error())
	}
	return err
}

// Refuse answers whom the door doesn't let in as his gRPC call would be.
func (g *Gateway) Refuse(w http.ResponseWriter, q *http.Request, _ int, err error) {
	answer := func(w http.ResponseWriter, q *http.Request) { g.answer(w, q, g.status(err)) }
	if isSocket(q) {
		g.serveSocket(w, q, answer) // a browser tells a page nothing of an answer to the handshake
		return
	}
	answer(w, q)
}

// streams are answered with lines of {"result":…}, and at last {"error":…}.
var streams = append(bothWays, "/v3/maintenance/snapshot", "/v3/election/observe")

func (g *Gateway) answer(w http.ResponseWriter, q *http.Request, err error) {
	codec, _ := runtime.MarshalerForRequest(g.mux, q)
	if slices.Contains(streams, q.URL.Path) {
		ctx := runtime.NewServerMetadataContext(q.Context(), runtime.ServerMetadata{})
		runtime.ForwardResponseStream(ctx, g.mux, codec, w, q, func() (proto.Message, error) { return nil, err })
		return
	}
	runtime.HTTPError(q.Context(), g.mux, codec, w, q, err)
}
