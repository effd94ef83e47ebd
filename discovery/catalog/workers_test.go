package catalog

import (
	"testing"
	"time"

	"github.com/musterhq/muster/internal/registry"
)

func TestWorkersAreKeptApartFromInstancesWithEndpoints(t *testing.T) {
	worker := registry.Instance{NS: "default", Svc: "job", ID: "a", Node: "h1", Worker: true}
	server := worker
	server.Worker, server.Endpoints = false, []registry.Endpoint{{Addr: "10.0.0.1", Port: 80}}
	has := func(s *Snapshot, instances, workers int) {
		t.Helper()
		v := s.Service("", "job")
		if len(v.Instances) != instances || v.Serving != instances || len(s.Node("h1")) != instances ||
			len(v.Workers) != workers || len(s.NodeWorkers("h1")) != workers || len(v.WithWorkers()) != 1 {
			t.Fatalf("want %d instances and %d workers, got %+v", instances, workers, v)
		}
	}
	has(NewSnapshot(1, worker, server), 1, 0)
	first := NewSnapshot(1, server, worker)
	has(first, 0, 1)
	failing := first.WithHealth(worker.Ref(), &registry.Health{Status: registry.StatusCritical})
	has(failing, 0, 1)
	if failing.Instance("", "job", "a").Serving || !first.Instance("", "job", "a").Serving {
		t.Error("health must change the new snapshot, and only that")
	}
	b := newBuilder(first)
	b.deleteInstance(worker.Ref(), 2)
	if s := b.publish(2, time.Time{}); s.Service("", "job") != nil || s.NodeWorkers("h1") != nil {
		t.Error("the worker is left behind")
	}
	has(first, 0, 1)
}
