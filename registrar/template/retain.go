package template

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/protocol/removal"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/registrar"
	"github.com/musterhq/muster/registrar/internal/consulview"
	"github.com/musterhq/muster/sdk"
)

// A file also keeps a service's last instances after a drain or deregistration in these cases:
//
//   - The removal looks like an expiry: in a linked data centre, after a restore or compaction, and
//     when a client revokes the lease directly.
//   - They run on this host and `muster agent drain` has drained them, so that the file is usable
//     after a reboot.
//
// The first rendering leaves an existing file alone if all instances of its services are missing or
// silent.

func (j *job) retains() bool { return j.OnEmpty != "render" }

// retain keeps a query from rendering an empty list. Normally it records list, the query's result,
// under key and returns it. If list is empty, it returns the instances in the installed file and
// those that failed shortly before them instead, except those that were removed on purpose or have
// answered with a failure. Leaving the whole file unchanged instead would let one dead service block
// all other updates.
func (p *pass) retain(key string, q query, list []instance) []instance {
	if !p.w.retains() || !q.wants(consulview.Passing) {
		return list
	}
	p.retainable = true
	if len(list) == 0 {
		list = p.lastKnown(key, q)
	} else if strings.HasPrefix(key, serviceKeyPrefix) {
		p.noteDropped(key, list, func(i instance) bool { return q.mustLeave(q.find(i)) })
	}
	if len(list) > 0 {
		p.lists[key] = list
	}
	return list
}

// lastKnown returns the instances to keep for a query whose result is empty.
func (p *pass) lastKnown(key string, q query) (list []instance) {
	name, before, dropped := consulview.Name(q.ns, q.name), p.w.state.Lists[key], p.recentlyDropped(key)
	removed := p.readRemovals(q, before, dropped)
	reason := "expired"
	if removed.last != removal.Deregistered && removed.last != removal.LeaseEnded {
		reason = "were lost"
	}
	failure, dc := false, "" // whether a listed instance has failed, and its data centre
	for _, old := range before {
		accident, known := removed.byAccident[old.Instance]
		switch now := q.find(old); {
		case old.DC != "" && !p.mayFailOver(q, name, old.DC):
		case answeredWithFailure(now) && !q.withdrawn(now):
			failure, dc = true, old.DC
		case p.isRebooting(key, q, old):
			list, reason, p.rebooting[key] = append(list, old), "run on this host, which was drained for a shutdown", true
		case now == nil && p.w.state.Rebooting[key] && old.Node == p.w.cfg.Node: // it has not come back
		case now == nil && !removed.lastDeliberate && (accident || !known):
			list = append(list, old)
		case now != nil && !q.withdrawn(now):
			list, reason = append(list, old), "fail their checks"
		}
	}
	if len(list) > 0 {
		failure, dc = true, list[0].DC
	}

	// An instance that has left the file returns only if it is known to have failed.
	for _, d := range dropped {
		old := d.Instance
		now := q.find(old)
		failed := (now != nil && !q.mustLeave(now)) || (now == nil && old.DC == "" && removed.byAccident[old.Instance])
		if failure && failed && old.DC == dc {
			list = append(list, old)
			if now != nil {
				reason = "fail their checks"
			}
		}
	}
	if len(list) == 0 {
		return nil
	}

	q.sort(list)
	p.kept = append(p.kept, fmt.Sprintf("all instances of %s %s, so the output file keeps the last known instances", list[0].Name, reason))
	return list
}

// isRebooting reports whether an instance of this host has left a query because the host shuts down
// or starts. The program that reads the file may be unable to start without any instance.
func (p *pass) isRebooting(key string, q query, i instance) bool {
	r := p.w.cfg.Registrar
	if r == nil || i.DC != "" || i.Node != p.w.cfg.Node {
		return false
	}
	// A drained agent deregisters its instances when it stops, and registers them at its next start.
	returns := func(s registrar.Service) bool {
		return s.Instance.ID == i.Instance && s.Instance.Svc == consulview.Name(q.ns, q.name).Name &&
			s.Instance.State != registry.StateDraining && !s.Lapsed
	}
	// Some services, such as containers, are defined only a while after the start.
	marked := p.w.state.Rebooting[key]
	return r.Status().Draining || marked && p.now.Before(p.w.state.bootEnds) || (marked || q.find(i) == nil) && slices.ContainsFunc(r.Services(), returns)
}

// find returns the current state of an instance that the query has listed, or nil if it is gone.
func (q *query) find(i instance) *catalog.InstanceView {
	there, err := q.view.Snapshot.In(i.DC)
	if err != nil {
		return nil
	}
	name := consulview.Name(q.ns, q.name)
	return there.Instance(name.NS, name.Name, i.Instance)
}

// withdrawn reports whether a registered instance has left the query on purpose. i may be nil.
func (q *query) withdrawn(i *catalog.InstanceView) bool {
	return i != nil && (consulview.Drained(i) || !q.tagged(&i.Instance))
}

// answeredWithFailure reports whether an instance gets no traffic on its own word, like a demoted
// primary. Unlike a dead one, it might accept requests that it must not serve. i may be nil.
//
// An answer is a failing HTTP, gRPC or UDP response, a script's critical exit code, an unhealthy
// container, or a critical status that the application reports. An unready pod and a status set
// through Consul's catalog API are not answers.
func answeredWithFailure(i *catalog.InstanceView) bool {
	return i != nil && !i.Serving && i.Health != nil && i.Health.Answered
}

// mustLeave reports whether a file may not keep a registered instance. i may be nil.
func (q *query) mustLeave(i *catalog.InstanceView) bool {
	return q.withdrawn(i) || answeredWithFailure(i)
}

// mayFailOver reports whether the query follows a failover policy that lists dc.
func (p *pass) mayFailOver(q query, name catalog.ServiceName, dc string) bool {
	s := q.view.Snapshot.Service(name.NS, name.Name)
	return p.w.followsFailover() && s != nil && slices.Contains(s.Policy.Failover, dc)
}

// removals describes how the instances that match a query were removed.
type removals struct {
	byAccident map[string]bool // by instance ID, for each removal that the history still holds
	// last and lastDeliberate describe the latest removal since the installed file was rendered.
	last           removal.Cause
	lastDeliberate bool
}

// readRemovals finds out why listed or dropped instances are gone. That is impossible for another
// data centre, because its local replica does not record the reason.
func (p *pass) readRemovals(q query, listed []instance, dropped []droppedInstance) removals {
	gone := func(i instance) bool { return i.DC == "" && q.find(i) == nil }
	rendered := p.w.state.Rev
	if otherHistory(p.w.state.History, p.snap.History()) {
		// The cluster was restored or replaced, so the file's revision means nothing. Search all
		// revisions.
		rendered = 0
	}
	after, needed := rendered, slices.ContainsFunc(listed, gone)
	for _, d := range dropped {
		if gone(d.Instance) {
			after, needed = min(after, d.Rev), true
		}
	}
	if !needed || q.remote {
		return removals{}
	}
	name, r := consulview.Name(q.ns, q.name), removals{byAccident: map[string]bool{}}
	prefix := registry.Ref{NS: name.NS, Svc: name.Name}.InstanceKey()
	err := forEachDeletion(p.ctx, p.w.cfg.Client, prefix, after+1, p.snap.Rev(), func(e *mvccpb.Event) {
		_, ref, _ := registry.ParseKey(string(e.GetKv().GetKey()))
		in, err := registry.DecodeInstance(ref, e.GetPrevKv().GetValue())
		if err == nil && !q.tagged(&in) {
			return
		}
		cause := removal.OfEvent(e.GetKv())
		r.byAccident[ref.ID] = cause.IsAccident(in.Epoch) && in.State != registry.StateDraining
		if e.GetKv().GetModRevision() > rendered {
			r.last, r.lastDeliberate = cause, !r.byAccident[ref.ID]
		}
	})
	if err != nil {
		p.causeUnknown = true
		p.noteStale("cannot determine yet why the instances of %s were removed: %v", q.name, err)
		return removals{}
	}
	return r
}

const historyTimeout = 10 * time.Second

// forEachDeletion calls fn for each uncompacted deletion below prefix between two revisions. It
// uses the gRPC API directly, because the SDK's events omit the origin field, which holds the cause.
func forEachDeletion(ctx context.Context, c *sdk.Client, prefix string, from, to int64, fn func(*mvccpb.Event)) error {
	if from > to {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, historyTimeout)
	defer cancel()
	// Make a unary call first. Such a call renews an expired auth token, whereas opening a stream
	// does not.
	if _, err := c.Get(ctx, prefix, sdk.WithCountOnly()); err != nil {
		return err
	}
	stream, err := pb.NewWatchClient(c.Conn()).Watch(ctx)
	if err != nil {
		return err
	}
	// Create the watch, and then request progress until ctx is done. A member answers a progress
	// request only once the watch has caught up.
	go func() {
		next := &pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: &pb.WatchCreateRequest{
			Key: []byte(prefix), RangeEnd: []byte(sdk.PrefixEnd(prefix)), StartRevision: from, PrevKv: true,
			Filters: []pb.WatchCreateRequest_FilterType{pb.WatchCreateRequest_NOPUT},
		}}}
		for backoff := retry.Jittered(time.Millisecond, time.Second); stream.Send(next) == nil && backoff.Wait(ctx); {
			next = &pb.WatchRequest{RequestUnion: &pb.WatchRequest_ProgressRequest{ProgressRequest: &pb.WatchProgressRequest{}}}
		}
	}()
	for {
		r, err := stream.Recv()
		switch {
		case err != nil:
			return err
		case r.GetCompactRevision() != 0:
			return forEachDeletion(ctx, c, prefix, max(from+1, r.GetCompactRevision()), to, fn)
		case r.GetCanceled():
			return fmt.Errorf("%w: %s", sdk.ErrWatchCanceled, r.GetCancelReason())
		case !r.GetCreated() && len(r.GetEvents()) == 0 && r.GetHeader().GetRevision() >= to:
			return nil
		}
		for _, e := range r.GetEvents() {
			if e.GetKv().GetModRevision() <= to {
				fn(e)
			}
		}
	}
}
