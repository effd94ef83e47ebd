package etcdproxy

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/internal/interval"
	"github.com/musterhq/muster/sdk/cache"
)

// ageHeader is the response metadata that gives a stale answer's age in seconds.
const ageHeader = "muster-age"

// local answers reads from the copies.
type local struct {
	copies []*prefixCopy
	access *accessCache
	// floor is the highest revision that the proxy has passed on. While the cluster is reachable, no answer is older.
	floor atomic.Int64
}

func openLocal(ctx context.Context, p *Proxy) (*local, error) {
	l, changed := new(local), make(chan struct{}, 1)
	var spans []interval.Range
	for _, prefix := range slices.Compact(slices.Sorted(slices.Values(p.cfg.Prefixes))) {
		c := &prefixCopy{prefix: prefix, span: interval.Prefix([]byte(prefix)), changed: changed, binding: p.binding}
		c.view.Store(&view{keys: new(keyTree), outdated: make(chan struct{})})
		var err error
		c.feed, err = cache.Follow(ctx, cache.Config{
			Client: p.cfg.Client, Prefix: prefix, Logger: p.cfg.Logger, File: p.cfg.path(copyName(prefix)), MaxAge: p.cfg.MaxStale,
		}, c)
		if err != nil {
			l.close()
			return nil, err
		}
		l.copies, spans = append(l.copies, c), append(spans, c.span)
	}
	l.access = openAccess(p, spans)
	p.wg.Go(func() { l.poll(ctx, changed) })
	return l, nil
}

func (c Config) path(name string) string {
	if c.Dir == "" {
		return ""
	}
	return filepath.Join(c.Dir, name)
}

func copyName(prefix string) string {
	return fmt.Sprintf("etcd-%.8x.copy", sha256.Sum256([]byte(prefix)))
}

// RemoveUnused deletes from a data directory what was kept for prefixes other than these.
func RemoveUnused(dir string, prefixes []string) error {
	names, err := fs.Glob(os.DirFS(dir), "etcd-*.copy")
	if len(prefixes) == 0 {
		names = append(names, accountsFile)
	}
	for _, name := range names {
		if !slices.ContainsFunc(prefixes, func(prefix string) bool { return copyName(prefix) == name }) {
			err = errors.Join(err, os.RemoveAll(filepath.Join(dir, name)))
		}
	}
	return err
}

func (l *local) close() {
	for _, c := range l.copies {
		c.feed.Close()
	}
}

// poll looks for changes of users and roles: regularly, and whenever a copy has new values to protect.
func (l *local) poll(ctx context.Context, changed <-chan struct{}) {
	for {
		floor := l.floor.Load()
		if s, err := l.access.refresh(ctx); err == nil {
			if rev := s.header.GetRevision(); rev < floor {
				l.floor.CompareAndSwap(floor, rev) // the cluster was restored to an earlier state
			}
			l.access.reconfirm(ctx)
		}
		if !pause(ctx, pollInterval/20) {
			return
		}
		select {
		case <-changed:
		case <-time.After(pollInterval):
		case <-ctx.Done():
			return
		}
	}
}

func (l *local) saw(rev int64) {
	for old := l.floor.Load(); rev > old && !l.floor.CompareAndSwap(old, rev); old = l.floor.Load() {
	}
}

// observe learns from a call that the cluster has answered.
func (l *local) observe(c caller, method string, reply raw, err error) {
	l.saw(reply.revision())
	if err == nil && (method == pb.KV_Put_FullMethodName || method == pb.KV_DeleteRange_FullMethodName || method == pb.KV_Txn_FullMethodName) {
		l.access.down.Store(false)
	}
	switch in := l.access.logins.of(c); {
	case strings.HasPrefix(method, "/etcdserverpb.Auth/"):
		l.access.doubted.Store(time.Now().UnixNano())
	case in != nil && err == nil && strings.HasPrefix(method, "/etcdserverpb.KV/"):
		in.used.Store(time.Now().UnixNano())
	}
}

// age is 0 while the cluster is reachable, and otherwise how long ago a copy was known to be current.
func (l *local) age(c *prefixCopy) time.Duration {
	age := c.feed.Staleness()
	if s := l.access.state.Load(); age == 0 && l.access.down.Load() && !s.asked.IsZero() {
		return time.Since(s.asked) // the feed has not noticed yet
	}
	return age
}

// covering returns the freshest copy that may answer a request, or nil. Invalid requests are left to a member.
func (l *local) covering(r *pb.RangeRequest) (best *prefixCopy) {
	if l == nil || !r.Serializable || r.Revision > 0 || len(r.Key) == 0 || orders[r.SortTarget] == nil || pb.RangeRequest_SortOrder_name[int32(r.SortOrder)] == "" {
		return nil
	}
	span := interval.Of(r.Key, r.RangeEnd)
	for _, c := range l.copies {
		if v := c.view.Load(); span.Empty() || !c.span.Covers(span) || v.rev == 0 || c.obsolete(v) {
			continue
		}
		if best == nil || l.age(c) < l.age(best) {
			best = c
		}
	}
	return best
}

// read serves a Range call.
func (p *Proxy) read(ctx context.Context, c caller, r *pb.RangeRequest) (any, error) {
	l := p.local
	kept := l.covering(r)
	if kept == nil {
		return p.forward(ctx, c, pb.KV_Range_FullMethodName, r)
	}
	if l.age(kept) == 0 {
		if v := kept.await(ctx, l.floor.Load()); v != nil && l.access.confirm(ctx, c, v.written) && l.access.permit(c, r) == nil && !kept.obsolete(v) {
			p.answered.Inc()
			return answerWithRoom(ctx, c, func() *pb.RangeResponse { return v.answer(r, l.access.state.Load().header) })
		}
	}
	if c.needsLeader {
		return p.forward(ctx, c, pb.KV_Range_FullMethodName, r)
	}
	// Unless the copy can take over, a member decides: even one without a quorum answers serializable reads.
	if down, able := l.access.down.Load(), p.refuseStale(c, kept, r) == nil; !down || !able {
		asking, cancel := impatient(ctx, down || able)
		defer cancel()
		if reply, err := p.forward(asking, c, pb.KV_Range_FullMethodName, r); !unreachable(ctx, err) {
			return reply, err
		}
		l.access.down.Store(true)
	}
	if err := p.refuseStale(c, kept, r); err != nil {
		return nil, err
	}
	p.answered.Inc()
	age := strconv.Itoa(int(math.Ceil(l.age(kept).Seconds())))
	if err := grpc.SetHeader(ctx, metadata.Pairs(ageHeader, age)); err != nil {
		return nil, err
	}
	v := kept.view.Load()
	return answerWithRoom(ctx, c, func() *pb.RangeResponse { return v.answer(r, l.access.state.Load().header) })
}

// refuseStale returns why a copy may not answer without the cluster, or nil.
func (p *Proxy) refuseStale(c caller, kept *prefixCopy, r *pb.RangeRequest) error {
	if kept.obsolete(kept.view.Load()) {
		return errOtherCluster
	}
	if p.local.age(kept) > p.cfg.MaxStale {
		return status.Errorf(codes.Unavailable, "muster: the cluster is unreachable, and the agent's copy is older than its --max-stale of %v", p.cfg.MaxStale)
	}
	return p.local.access.permit(c, r)
}
