package ops

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"

	"go.opentelemetry.io/otel/exporters/otlp/otlptrace/otlptracegrpc"
	"go.opentelemetry.io/otel/sdk/resource"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"
	semconv "go.opentelemetry.io/otel/semconv/v1.40.0"
	"go.opentelemetry.io/otel/trace"
)

// TracesConfig configures trace sampling and export. OpenTelemetry's environment variables
// (OTEL_BSP_…, OTEL_EXPORTER_OTLP_…) control all other settings.
type TracesConfig struct {
	// Collector is the host:port that receives spans, by OTLP over gRPC without TLS.
	Collector string
	// Service and Instance are the spans' service name and optional instance ID.
	Service, Instance string
	// PerMillion is how many of every million calls are sampled. A sampling decision sent by the
	// client takes precedence.
	PerMillion int
	Logger     *slog.Logger // nil disables logging
}

// MaxPerMillion is the value of TracesConfig.PerMillion that samples all calls.
const MaxPerMillion = 1_000_000

// Traces sends spans to a collector in batches, from its own goroutine. While the collector is
// unreachable, it queues a few thousand spans and drops the rest.
type Traces struct {
	provider *sdktrace.TracerProvider
	queue    sdktrace.SpanProcessor
	exporter *loggingExporter
}

// NewTraces starts exporting spans. It does not wait for the collector.
func NewTraces(ctx context.Context, cfg TracesConfig) (*Traces, error) {
	cfg.Logger = cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))
	exporter, err := otlptracegrpc.New(ctx, otlptracegrpc.WithInsecure(), otlptracegrpc.WithEndpoint(cfg.Collector))
	if err != nil {
		return nil, fmt.Errorf("tracing to %s: %w", cfg.Collector, err)
	}
	self := resource.NewSchemaless(semconv.ServiceName(cfg.Service))
	if cfg.Instance != "" {
		self = resource.NewSchemaless(semconv.ServiceName(cfg.Service), semconv.ServiceInstanceID(cfg.Instance))
	}
	sampler := sdktrace.NeverSample()
	if cfg.PerMillion > 0 {
		sampler = sdktrace.TraceIDRatioBased(float64(cfg.PerMillion) / MaxPerMillion)
	}
	t := &Traces{exporter: &loggingExporter{SpanExporter: exporter, log: cfg.Logger, to: cfg.Collector}}
	t.queue = sdktrace.NewBatchSpanProcessor(t.exporter)
	t.provider = sdktrace.NewTracerProvider(sdktrace.WithSpanProcessor(t.queue), sdktrace.WithResource(self),
		sdktrace.WithSampler(sdktrace.ParentBased(sampler)))
	return t, nil
}

// Provider returns the provider of tracers.
func (t *Traces) Provider() trace.TracerProvider { return t.provider }

// Close sends the queued spans until ctx ends, drops the rest and stops the exporter.
func (t *Traces) Close(ctx context.Context) {
	// Call the queue's Shutdown directly, because the provider's Shutdown does nothing once ctx has
	// ended.
	if err := t.queue.Shutdown(ctx); err != nil {
		// The queue keeps retrying until the exporter is shut down.
		_ = t.exporter.Shutdown(ctx)
	}
}

// loggingExporter logs once when exports start to fail and once when they recover. The library
// would write every failure to stderr.
type loggingExporter struct {
	sdktrace.SpanExporter
	log     *slog.Logger
	to      string
	dropped int // spans dropped since the last success; exports are sequential
}

func (d *loggingExporter) ExportSpans(ctx context.Context, spans []sdktrace.ReadOnlySpan) error {
	err := d.SpanExporter.ExportSpans(ctx, spans)
	switch {
	case err != nil && d.dropped == 0:
		d.log.Warn("cannot reach the trace collector, dropping spans: check --distributed-tracing-address",
			"address", d.to, "error", err)
	case err == nil && d.dropped > 0:
		d.log.Info("the trace collector is reachable again", "address", d.to, "dropped", d.dropped)
	}
	if err == nil {
		d.dropped = 0
	} else {
		d.dropped += len(spans)
	}
	return nil
}
