package hub_test

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"testing"

	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/grpc"

	"github.com/musterhq/muster/internal/protocol/follow"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/hub"
	"github.com/musterhq/muster/internal/testutil/must"
)

// A state is a client's copy of one topic.
type state struct {
	records map[follow.Key]follow.Record
	digest  uint64
	denied  *follow.Update
}

// A replica is a client that applies frames, and checks them against the rules of the protocol.
type replica struct {
	stream  *follow.Stream
	topics  map[follow.Topic]*state
	pending map[follow.Topic]bool
	last    follow.Frame
	synced  uint64
	modes   map[follow.Mode]int // the number of updates received
}

func newReplica() *replica {
	return &replica{topics: map[follow.Topic]*state{}, pending: map[follow.Topic]bool{}, modes: map[follow.Mode]int{}}
}

// connect opens a new stream and offers the states that r has.
func (r *replica) connect(ctx context.Context, conn grpc.ClientConnInterface) (err error) {
	if r.stream != nil {
		r.stream.Close()
	}
	if r.stream, err = follow.Open(ctx, conn); err != nil {
		return err
	}
	return r.subscribe(slices.Collect(maps.Keys(r.topics))...)
}

func (r *replica) subscribe(topics ...follow.Topic) error {
	var q follow.Request
	for _, t := range topics {
		if r.topics[t] == nil {
			r.topics[t] = new(state)
		}
		r.pending[t], q.Subscribe = true, append(q.Subscribe, follow.Subscription{Topic: t, Digest: r.topics[t].digest})
	}
	return r.stream.Send(q)
}

func (r *replica) unsubscribe(t follow.Topic) error {
	delete(r.topics, t)
	delete(r.pending, t)
	return r.stream.Send(follow.Request{Unsubscribe: []follow.Topic{t}})
}

// sync reads frames until all topics are current.
func (r *replica) sync() error {
	r.synced++
	if err := r.stream.Send(follow.Request{Sync: r.synced}); err != nil {
		return err
	}
	for synced := false; !synced || len(r.pending) > 0; synced = synced || r.last.Synced == r.synced {
		if err := r.next(); err != nil {
			return err
		}
	}
	return nil
}

// next applies one frame.
func (r *replica) next() error {
	f, err := r.stream.Recv()
	if err != nil {
		return err
	}
	if f.Rev < r.last.Rev {
		return fmt.Errorf("revision %d follows %d", f.Rev, r.last.Rev)
	}
	r.last = f
	for _, u := range f.Updates {
		if err := r.apply(u); err != nil {
			return fmt.Errorf("%v: %w", u.Topic, err)
		}
	}
	return nil
}

func (r *replica) apply(u follow.Update) error {
	r.modes[u.Mode]++
	s := r.topics[u.Topic]
	switch {
	case s == nil, u.Mode == follow.Delta && r.pending[u.Topic], u.Mode == follow.Unchanged && u.Digest != s.digest:
		return nil
	case u.Mode == follow.Denied:
		*s = state{denied: &u}
		delete(r.pending, u.Topic)
		return nil
	case u.Mode == follow.Complete:
		*s = state{records: map[follow.Key]follow.Record{}}
	}
	delete(r.pending, u.Topic)
	seen := map[follow.Key]bool{}
	for _, k := range u.Removed {
		if _, ok := s.records[k]; !ok {
			return fmt.Errorf("%v is removed but does not exist", k)
		}
		seen[k] = true
		delete(s.records, k)
	}
	for _, rec := range u.Records {
		if seen[rec.Key] {
			return fmt.Errorf("%v occurs twice", rec.Key)
		}
		seen[rec.Key], s.records[rec.Key] = true, rec
	}
	s.digest = follow.EmptyDigest
	for _, rec := range s.records {
		_, hash := rec.Append(nil)
		s.digest += hash
	}
	if s.digest != u.Digest {
		return fmt.Errorf("the records have the digest %x, but the member says %x", s.digest, u.Digest)
	}
	return nil
}

var baseTopic = follow.Topic{Kind: follow.BaseTopic}

func service(ns, name string) follow.Topic {
	return follow.Topic{Kind: follow.ServiceTopic, NS: ns, Name: name}
}

func instance(ns, svc, id string) registry.Instance {
	return registry.Instance{
		NS: ns, Svc: svc, ID: id, Node: "h1", Endpoints: []registry.Endpoint{{Addr: "192.0.2.1", Port: 80}},
	}
}

// metric returns the sum of the samples of one of the hub's metrics.
func metric(t testing.TB, h *hub.Hub, name string) (sum int) {
	t.Helper()
	r := prometheus.NewPedanticRegistry()
	must.Do(t, r.Register(h))
	families, err := r.Gather()
	must.Do(t, err)
	for _, f := range families {
		if f.GetName() == "muster_follow_"+name {
			for _, m := range f.GetMetric() {
				sum += int(m.GetGauge().GetValue() + m.GetCounter().GetValue())
			}
			return sum
		}
	}
	t.Fatalf("no metric %s", name)
	return 0
}
