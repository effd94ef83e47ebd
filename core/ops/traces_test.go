package ops

import (
	"bytes"
	"context"
	"log/slog"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	coltracepb "go.opentelemetry.io/proto/otlp/collector/trace/v1"
	"go.uber.org/goleak"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// fakeCollector accepts spans, or rejects them like a collector that is starting.
type fakeCollector struct {
	coltracepb.UnimplementedTraceServiceServer
	away atomic.Bool
}

func (c *fakeCollector) Export(context.Context, *coltracepb.ExportTraceServiceRequest) (*coltracepb.ExportTraceServiceResponse, error) {
	if c.away.Load() {
		return nil, status.Error(codes.Unavailable, "away")
	}
	return new(coltracepb.ExportTraceServiceResponse), nil
}

// lines is a log destination that sends each line on a channel.
type lines chan string

func (l lines) Write(p []byte) (int, error) {
	l <- string(bytes.TrimSpace(p))
	return len(p), nil
}

func TestUnreachableCollectorIsLoggedOnceAndBlocksNothing(t *testing.T) {
	defer goleak.VerifyNone(t)
	t.Setenv("OTEL_BSP_SCHEDULE_DELAY", "1")
	t.Setenv("OTEL_EXPORTER_OTLP_TIMEOUT", "50")
	lis, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	c := new(fakeCollector)
	c.away.Store(true)
	srv := grpc.NewServer()
	coltracepb.RegisterTraceServiceServer(srv, c)
	served := make(chan error, 1)
	go func() { served <- srv.Serve(lis) }()
	defer func() { srv.Stop(); <-served }()

	log := make(lines, 100)
	traces, err := NewTraces(t.Context(), TracesConfig{
		Collector: lis.Addr().String(), Service: "s", PerMillion: MaxPerMillion, Logger: slog.New(slog.NewTextHandler(log, nil)),
	})
	if err != nil {
		t.Fatal(err)
	}
	tracer := traces.Provider().Tracer("test")
	span := func() { _, s := tracer.Start(t.Context(), "a call"); s.End() }

	for range 20_000 { // ten times the queue's size
		span()
	}
	if line := <-log; !strings.Contains(line, "cannot reach the trace collector") || !strings.Contains(line, "--distributed-tracing-address") {
		t.Errorf("the log says %s", line)
	}
	c.away.Store(false)
	for again := false; !again; {
		select {
		case line := <-log:
			again = true
			if !strings.Contains(line, "the trace collector is reachable again") {
				t.Errorf("the log says %s, want one line for an outage", line)
			}
		// Send another span, because a busy machine may drop the first ones.
		case <-time.After(time.Millisecond):
			span()
		}
	}

	c.away.Store(true)
	for range 5000 {
		span()
	}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()          // as if shutdown had already used up its time
	traces.Close(ctx) // goleak checks that this stops the exporter, even with no time left to send
}
