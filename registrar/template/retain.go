package template

import (
	"context"
	"fmt"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/encoding/protowire"

	"github.com/musterhq/muster/discovery"
	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/retry"
	"github.com/musterhq/muster/registrar/internal/consulview"
	"github.com/musterhq/muster/sdk"
)

func (j *job) retains() bool { return j.OnEmpty != "render" }

// retain keeps a query from rendering an empty list. Normally it records list, the query's result,
// under key and returns it. If list is empty, it returns the instances in the installed file
// instead, except those that were removed on purpose.
func (p *pass) retain(key string, q query, list []instance) []instance {
	if !p.w.retains() || !q.wants(consulview.Passing) {
		return list
	}
	if p.retainable = true; len(list) > 0 {
		p.lists[key] = list
		return list
	}
	name, before := consulview.Name(q.ns, q.name), p.w.state.Lists[key]
	find := func(i instance) *catalog.InstanceView {
		if there, err := q.view.Snapshot.In(i.DC); err == nil {
			return there.Instance(name.NS, name.Name, i.Instance)
		}
		return nil
	}
	gone := func(i instance) bool { return i.DC == "" && find(i) == nil }
	deregistered := false
	// Find out why instances were removed. That is impossible for another data centre, because its
	// local replica does not record the reason.
	if slices.ContainsFunc(before, gone) && !q.remote {
		var err error
		if deregistered, err = p.lastRemovalWasDeliberate(q, discovery.Ref{NS: name.NS, Svc: name.Name}); err != nil {
			deregistered, p.causeUnknown = false, true
			p.noteStale("cannot determine yet why the instances of %s were removed: %v", q.name, err)
		}
	}
	reason := "expired"
	for _, old := range before {
		switch now := find(old); {
		case old.DC != "" && !p.mayFailOver(q, name, old.DC):
		case now == nil && !deregistered:
			list = append(list, old)
		case now != nil && !consulview.Drained(now) && q.tagged(&now.Instance):
			list, reason = append(list, old), "fail their checks"
		}
	}
	if len(list) > 0 {
		p.lists[key] = list
		p.kept = append(p.kept, fmt.Sprintf("all instances of %s %s, so the output file keeps the last known instances", list[0].Name, reason))
	}
	return list
}

// mayFailOver reports whether the query follows a failover policy that lists dc.
func (p *pass) mayFailOver(q query, name catalog.ServiceName, dc string) bool {
	s := q.view.Snapshot.Service(name.NS, name.Name)
	return p.w.Failover && s != nil && slices.Contains(s.Policy.Failover, dc)
}

// lastRemovalWasDeliberate reports whether the service's most recently removed instance was
// deregistered, as opposed to expired. It considers only removals after the installed file was
// rendered. An instance whose lease ends while it is draining counts as deregistered.
func (p *pass) lastRemovalWasDeliberate(q query, service discovery.Ref) (deliberate bool, err error) {
	from := p.w.state.Rev + 1
	if otherHistory(p.w.state.History, p.snap.History()) {
		// The cluster was restored or replaced, so the file's revision means nothing. Search all
		// revisions.
		from = 1
	}
	err = forEachDeletion(p.ctx, p.w.cfg.Client, service.InstanceKey(), from, p.snap.Rev(), func(e *mvccpb.Event) {
		_, ref, _ := discovery.ParseKey(string(e.GetKv().GetKey()))
		if in, err := discovery.DecodeInstance(ref, e.GetPrevKv().GetValue()); err != nil || q.tagged(&in) {
			deliberate = !leaseEnded(e.GetKv()) || in.State == discovery.StateDraining
		}
	})
	return deliberate, err
}

// leaseEnded reports whether the change in kv was caused by the end of a lease. It reads the origin
// field that members add to etcd's KeyValue (core/machine.Origin).
func leaseEnded(kv *mvccpb.KeyValue) bool {
	const originField, kindBits, expired = 15, 0xf, 7
	for rest := []byte(kv.ProtoReflect().GetUnknown()); ; {
		number, _, length := protowire.ConsumeField(rest)
		if length < 0 {
			return false
		}
		if number == originField {
			origin, _ := protowire.ConsumeVarint(rest[protowire.SizeTag(number):])
			return origin&kindBits == expired
		}
		rest = rest[length:]
	}
}

const historyTimeout = 10 * time.Second

// forEachDeletion calls fn for each uncompacted deletion below prefix between two revisions. It
// uses the gRPC API directly, because the SDK's events omit the origin field that leaseEnded reads.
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
