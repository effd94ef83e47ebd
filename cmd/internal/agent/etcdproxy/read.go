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

	"github.com/musterhq/muster/cmd/internal/agent/authcache"
	"github.com/musterhq/muster/internal/base/interval"
	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/client/cachefile"
	"github.com/musterhq/muster/internal/files/statefile"
	relaymark "github.com/musterhq/muster/internal/protocol/relayed"
	"github.com/musterhq/muster/sdk/cache"
)

// pollInterval is how often the proxy checks whether users or roles have changed.
const pollInterval = 2 * time.Second

const accountsFile = "etcd-accounts"

// ageHeader is the response metadata key for the age of a stale response, in seconds.
const ageHeader = relaymark.AgeKey

// The type local serves reads from the proxy's cached prefixes.
type local struct {
	copies   []*prefixCopy
	callers  *authcache.Callers
	accounts *authcache.Accounts
	// minRevision is the highest revision that the proxy has returned to a client. While the
	// cluster is reachable, the cache never responds with an older revision.
	minRevision atomic.Int64
}

func openLocal(ctx context.Context, p *Proxy) (*local, error) {
	l, changed := &local{callers: p.cfg.Callers}, make(chan struct{}, 1)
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
	l.accounts = l.callers.OpenAccounts(authcache.AccountsConfig{
		Auth: pb.NewAuthClient(p.cluster), File: p.cfg.path(accountsFile), Spans: spans, Outdated: changed,
	})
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

// RemoveUnused deletes the cache files in dir that do not belong to one of prefixes. If prefixes is
// empty, it also deletes the accounts file.
func RemoveUnused(dir string, prefixes []string) error {
	names, err := fs.Glob(os.DirFS(dir), "etcd-*.copy")
	if len(prefixes) == 0 {
		names = append(names, accountsFile, accountsFile+statefile.Damaged)
	}
	for _, name := range names {
		if !slices.ContainsFunc(prefixes, func(prefix string) bool { return copyName(prefix) == name }) {
			path := filepath.Join(dir, name)
			err = errors.Join(err, os.RemoveAll(path+cachefile.JournalSuffix), os.RemoveAll(path))
		}
	}
	return err
}

func (l *local) close() {
	for _, c := range l.copies {
		c.feed.Close()
	}
}

// poll checks for changes of users and roles, periodically and whenever a cached prefix receives
// new values or another port notices a change.
func (l *local) poll(ctx context.Context, changed <-chan struct{}) {
	defer l.accounts.Save()
	for {
		minRevision := l.minRevision.Load()
		if rev, err := l.accounts.Refresh(ctx); err == nil && rev < minRevision {
			// The revision went backwards, so the cluster was restored to an earlier state.
			l.minRevision.CompareAndSwap(minRevision, rev)
		}
		if !retry.Sleep(ctx, pollInterval/20) {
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

func (l *local) observeRevision(rev int64) {
	for old := l.minRevision.Load(); rev > old && !l.minRevision.CompareAndSwap(old, rev); old = l.minRevision.Load() {
	}
}

// observe updates the local state from the result of a forwarded call.
func (l *local) observe(c caller, method string, reply raw, err error) {
	l.observeRevision(reply.revision())
	if err == nil && (method == pb.KV_Put_FullMethodName || method == pb.KV_DeleteRange_FullMethodName || method == pb.KV_Txn_FullMethodName) {
		l.accounts.SetDown(false)
	}
	switch in := l.callers.LoginOf(c.token); {
	case strings.HasPrefix(method, "/etcdserverpb.Auth/"):
		l.accounts.Distrust()
	case in != nil && err == nil && strings.HasPrefix(method, "/etcdserverpb.KV/"):
		in.SetUsed(time.Now())
	}
}

// age returns how stale the cache c is: 0 while the cluster is reachable, and otherwise the time
// since c was last known to be current.
func (l *local) age(c *prefixCopy) time.Duration {
	age := c.feed.Staleness()
	if age == 0 && l.accounts.IsDown() {
		// The cluster is down, but the cache's feed has not noticed yet.
		if _, at := l.accounts.LastReading(); !at.IsZero() {
			return time.Since(at)
		}
	}
	return age
}

// findCopy returns the most recently updated cache that can serve a request, or nil. It returns nil
// for an invalid request, so that a member reports the error.
func (l *local) findCopy(r *pb.RangeRequest) (best *prefixCopy) {
	if l == nil || !r.Serializable || r.Revision > 0 || len(r.Key) == 0 || orders[r.SortTarget] == nil || pb.RangeRequest_SortOrder_name[int32(r.SortOrder)] == "" {
		return nil
	}
	span := interval.Of(r.Key, r.RangeEnd)
	for _, c := range l.copies {
		if v := c.view.Load(); span.Empty() || !c.span.Covers(span) || v.rev == 0 || c.isObsolete(v) {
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
	replica := l.findCopy(r)
	if replica == nil {
		return p.forward(ctx, c, pb.KV_Range_FullMethodName, r)
	}
	if l.age(replica) == 0 {
		v := replica.waitForRevision(ctx, l.minRevision.Load())
		if v != nil && l.accounts.Confirm(ctx, c.token, v.written) && l.callers.MayReadRange(c.token, r.Key, r.RangeEnd) == nil && !replica.isObsolete(v) {
			p.answered.Inc()
			return l.answer(ctx, c, v, r)
		}
	}
	if c.needsLeader {
		return p.forward(ctx, c, pb.KV_Range_FullMethodName, r)
	}
	// Try a member first, because even a member without a quorum serves serializable reads. Skip
	// this only if the cluster is known to be down and the cache can serve the read.
	if down, canServe := l.accounts.IsDown(), p.checkStaleRead(c, replica, r) == nil; !down || !canServe {
		callCtx, cancel := authcache.WithFallbackTimeout(ctx, down || canServe)
		defer cancel()
		if reply, err := p.forward(callCtx, c, pb.KV_Range_FullMethodName, r); !authcache.IsUnreachable(ctx, err) {
			return reply, err
		}
		l.accounts.SetDown(true)
	}
	if err := p.checkStaleRead(c, replica, r); err != nil {
		return nil, err
	}
	p.answered.Inc()
	age := strconv.Itoa(int(math.Ceil(l.age(replica).Seconds())))
	if err := grpc.SetHeader(ctx, metadata.Pairs(ageHeader, age)); err != nil {
		return nil, err
	}
	return l.answer(ctx, c, replica.view.Load(), r)
}

func (l *local) answer(ctx context.Context, c caller, v *view, r *pb.RangeRequest) (any, error) {
	header, _ := l.accounts.LastReading()
	return buildWithBudget(ctx, c, func() *pb.RangeResponse { return v.evaluate(r, header) })
}

// checkStaleRead returns an error if the cache must not serve a read during an outage.
func (p *Proxy) checkStaleRead(c caller, replica *prefixCopy, r *pb.RangeRequest) error {
	if replica.isObsolete(replica.view.Load()) {
		return errOtherCluster
	}
	if p.local.age(replica) > p.cfg.MaxStale {
		return status.Errorf(codes.Unavailable, "muster: the cluster is unreachable, and the agent's cache is older than its --max-stale of %v", p.cfg.MaxStale)
	}
	return p.cfg.Callers.MayReadRange(c.token, r.Key, r.RangeEnd)
}
