package keysync

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/sdk"
)

// ErrStalePreview reports that a plan might differ from the one that was previewed, as when the
// cluster cannot tell what has changed since Options.Previewed.
var ErrStalePreview = errors.New("the preview is out of date")

// skipDeletedAfterPreview drops the creation of each key that was deleted after the revision
// previewed, unless that is 0.
func (p *Plan) skipDeletedAfterPreview(ctx context.Context, c Cluster, previewed int64) error {
	if previewed == 0 {
		return nil
	}
	if previewed > p.Revision {
		return fmt.Errorf("%w: it is of revision %d, but the cluster is at %d", ErrStalePreview, previewed, p.Revision)
	}

	known, err := p.skipDeletedSince(ctx, c, previewed, AfterPreview)
	if err == nil && !known && slices.ContainsFunc(p.Changes, isCreation) {
		return fmt.Errorf("%w: the history since its revision %d has been compacted", ErrStalePreview, previewed)
	}
	return err
}

// skipDeletedAgain drops the creation of each key that was created and deleted again after until.
// Such a key is absent from both states, so only the history shows it.
func (p *Plan) skipDeletedAgain(ctx context.Context, c Cluster, until State) error {
	if !until.unrelated {
		if known, err := p.skipDeletedSince(ctx, c, until.revision, ChangedLater); known || err != nil {
			return err
		}
	}

	unknown := Warning{Kind: HistoryUnknown}
	for _, change := range p.Changes {
		if isCreation(change) {
			unknown.add(change.Key)
		}
	}
	if unknown.Count > 0 {
		p.Warnings = append(p.Warnings, unknown)
	}
	return nil
}

func isCreation(c Change) bool { return c.Action == Create }

// skipDeletedSince drops the creation of each key that was deleted after a revision. It reports
// whether the history that it needed is still kept.
func (p *Plan) skipDeletedSince(ctx context.Context, c Cluster, after int64, reason Reason) (known bool, _ error) {
	if !slices.ContainsFunc(p.Changes, isCreation) {
		return true, nil
	}
	deleted := map[string]bool{}
	byKey := func(c Change, key string) int { return strings.Compare(c.Key, key) }
	known, err := c.eachDeletion(ctx, p.Prefix, after, p.Revision, func(key string, _ int64) {
		if i, found := slices.BinarySearchFunc(p.Changes, key, byKey); found && isCreation(p.Changes[i]) {
			deleted[key] = true
		}
	})
	if err != nil {
		return false, err
	}

	for _, change := range p.Changes {
		if deleted[change.Key] {
			p.leaveOut(change.Key, reason)
		}
	}
	p.Changes = slices.DeleteFunc(p.Changes, func(c Change) bool { return deleted[c.Key] })
	return known, nil
}

// eachDeletion calls yield for each deletion under prefix after the revision after, up to and
// including last. It reports whether all that history is still kept.
func (c Cluster) eachDeletion(ctx context.Context, prefix string, after, last int64, yield func(key string, rev int64)) (complete bool, _ error) {
	for complete = true; after < last; {
		err := c.persist(ctx, func() error { return c.deletions(ctx, prefix, &after, last, yield) })
		if errors.Is(err, sdk.ErrCompacted) {
			complete = false // the rest of the history can still show a deletion
		} else if err != nil {
			return false, err
		}
	}
	return complete, nil
}

// deletions calls yield for each deletion under prefix after the revision *after, up to and
// including last. It advances *after, so that a call that fails can be resumed. If it
// meets compacted revisions, it advances *after past them and returns a [CompactedError].
func (c Cluster) deletions(ctx context.Context, prefix string, after *int64, last int64, yield func(key string, rev int64)) (err error) {
	var requester sync.WaitGroup
	defer requester.Wait()
	silent := status.Error(codes.DeadlineExceeded, "the member stopped sending the history")
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	watchdog := time.AfterFunc(c.timeout(), func() { cancel(silent) })
	defer watchdog.Stop()
	defer func() {
		if err != nil && errors.Is(context.Cause(ctx), silent) {
			err = silent
		}
	}()
	s, err := pb.NewWatchClient(c.Conn).Watch(ctx, anySize)
	if err != nil {
		return err
	}
	create := &pb.WatchCreateRequest{StartRevision: *after + 1, Filters: []pb.WatchCreateRequest_FilterType{pb.WatchCreateRequest_NOPUT}}
	create.Key, create.RangeEnd = prefixRange(prefix)
	requester.Go(func() {
		// Only a progress response shows that no more events follow, and a member ignores the
		// request while the watcher is behind. If Send fails, Recv returns the reason.
		r := &pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: create}}
		for s.Send(r) == nil && retry.Sleep(ctx, 20*time.Millisecond) {
			r = &pb.WatchRequest{RequestUnion: &pb.WatchRequest_ProgressRequest{ProgressRequest: &pb.WatchProgressRequest{}}}
		}
	})
	for *after < last {
		resp, err := s.Recv()
		switch {
		case err != nil:
			return err
		case resp.Canceled && resp.CompactRevision != 0:
			missing := *after + 1
			*after = max(missing, resp.CompactRevision-1)
			return &CompactedError{missing}
		case resp.Canceled:
			return fmt.Errorf("cannot read the history of %s: %s", Display(prefix), resp.CancelReason)
		case len(resp.Events) == 0 && !resp.Created:
			*after = max(*after, resp.Header.GetRevision())
		}
		for _, e := range resp.Events {
			if *after = e.Kv.ModRevision; *after <= last {
				yield(string(e.Kv.Key), *after)
			}
		}
		watchdog.Reset(c.timeout())
	}
	return nil
}
