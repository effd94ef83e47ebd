package backupchaos

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/types/known/emptypb"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/sdk"
)

const (
	// leasedPrefix holds keys that are deleted only by the end of their lease.
	leasedPrefix = "/leased/"
	// maxOwnLease separates the IDs that the load chooses from those that members choose.
	maxOwnLease = 1 << 20

	requestTimeout = 3 * time.Second
)

// A load is the clients of a cluster, and the model that they feed.
type load struct {
	t      *testing.T
	client *sdk.Client
	model  *model

	// quiet is held exclusively during a change whose response does not tell its revision.
	quiet   sync.RWMutex
	written atomic.Int64 // the highest revision that a client was told
	stopped atomic.Bool
	clients sync.WaitGroup

	compacted int64 // used only by the client that compacts
}

// startLoad records the initial users and roles, and starts the clients.
func startLoad(t *testing.T, client *sdk.Client, seed uint64) *load {
	l := &load{t: t, client: client, model: &model{ends: map[string]int64{}}}
	l.recordAccounts()
	var watcher sync.WaitGroup
	t.Cleanup(func() { l.stopped.Store(true); l.clients.Wait(); watcher.Wait() })
	watcher.Go(l.watch)
	for i, step := range []func(*rand.Rand, int){l.write, l.write, l.write, l.write, l.useLease, l.changeAccounts, l.changeQuota, l.compact} {
		rng, pace := rand.New(rand.NewPCG(seed, uint64(i))), []time.Duration{30, 30, 30, 30, 100, 300, 300, 1000}[i]*time.Millisecond
		l.clients.Go(func() {
			for n := 1; !l.stopped.Load(); n++ {
				step(rng, n)
				// Common ticks make the writers share log entries.
				l.pause(time.Until(time.Now().Truncate(pace).Add(pace)))
			}
		})
	}
	return l
}

// pause paces requests and faults. No check depends on its length.
func (l *load) pause(d time.Duration) { retry.Sleep(l.t.Context(), d) }

// stop ends the clients and returns a revision that includes all their changes.
func (l *load) stop() (last int64) {
	l.stopped.Store(true)
	l.clients.Wait()
	l.insist("the last write", func(ctx context.Context) error {
		r, err := l.client.Put(ctx, "/end", nil)
		last = r.Header.Revision
		return err
	})
	cluster.Eventually(l.t, patience, poll, "the watch to catch up", func() bool { return l.model.revision() >= last })
	return last
}

func (l *load) watch() {
	ctx := l.t.Context()
	for ctx.Err() == nil {
		for batch, err := range l.client.Watch(ctx, "\x00", sdk.WithFromKey(), sdk.WithRev(l.model.revision()+1)) {
			if errors.Is(err, sdk.ErrCompacted) {
				l.t.Errorf("the model's watch: %v", err)
				return
			}
			l.model.observe(batch.Events)
		}
	}
}

// insist repeats a request until it succeeds, and reports whether the first attempt did.
func (l *load) insist(what string, try func(context.Context) error) (atOnce bool) {
	attempts := 0
	err := cluster.Poll(l.t.Context(), patience, poll, func() error {
		ctx, cancel := context.WithTimeout(l.t.Context(), requestTimeout)
		defer cancel()
		attempts++
		return try(ctx)
	})
	if err != nil && l.t.Context().Err() == nil {
		l.t.Errorf("%s: %v", what, err)
	}
	return attempts == 1
}

func (l *load) currentRevision() (rev int64) {
	l.insist("reading the revision", func(ctx context.Context) error {
		r, err := l.client.Get(ctx, "/end")
		rev = r.Header.Revision
		return err
	})
	return rev
}

type response interface{ GetHeader() *pb.ResponseHeader }

// apply makes a change that makes no revision, and records it. An error that contains done means
// that an earlier attempt succeeded. The result is false if there were several attempts. One of
// them may then still arrive, so the caller must not change the thing again.
func (l *load) apply(thing, value, done string, try func(context.Context) (response, error)) (atOnce bool) {
	low, high := l.written.Load(), int64(0)
	atOnce = l.insist(thing, func(ctx context.Context) error {
		r, err := try(ctx)
		if err == nil && r != nil {
			high = r.GetHeader().GetRevision()
		} else if err != nil && done != "" && strings.Contains(err.Error(), done) {
			return nil
		}
		return err
	})
	if high == 0 {
		high = l.currentRevision()
	} else if atOnce {
		low = high
	}
	l.model.record(thing, value, low, high)
	return atOnce
}

func (l *load) acknowledged(rev int64) {
	for old := l.written.Load(); old < rev && !l.written.CompareAndSwap(old, rev); old = l.written.Load() {
	}
}

// write changes keys. Its outcome does not matter, because the model learns it from the watch.
func (l *load) write(rng *rand.Rand, n int) {
	l.quiet.RLock()
	defer l.quiet.RUnlock()
	ctx, cancel := context.WithTimeout(l.t.Context(), requestTimeout)
	defer cancel()
	folder := fmt.Sprintf("/data/%d/", rng.IntN(100))
	key, value := folder+fmt.Sprint(rng.IntN(4)), fmt.Appendf(nil, "%d \x00\xff %x", n, rng.Uint64())
	var header sdk.Header
	switch op := rng.IntN(20); {
	case op < 11:
		r, _ := l.client.Put(ctx, key, value)
		header = r.Header
	case op < 14:
		r, _ := l.client.Delete(ctx, key)
		header = r.Header
	case op < 15:
		r, _ := l.client.Delete(ctx, folder, sdk.WithPrefix())
		header = r.Header
	default:
		r, _ := l.client.Txn(ctx, sdk.Txn{
			If:   []sdk.Cmp{sdk.CmpVersion(key, ">", 0)},
			Then: []sdk.Op{sdk.OpDelete(key), sdk.OpPut(folder+"moved", value)},
			Else: []sdk.Op{sdk.OpPut(key, value), sdk.OpPut(folder+"count", fmt.Append(nil, n))},
		})
		header = r.Header
	}
	l.acknowledged(header.Revision)
}

// useLease grants a lease with a key, and then keeps it, revokes it or lets it expire.
func (l *load) useLease(rng *rand.Rand, n int) {
	id, ttl := int64(n), []int64{2, 5, 3600 + int64(n)}[rng.IntN(3)]
	leases := pb.NewLeaseClient(l.client.Conn())
	if ttl < 3600 {
		// A repeated grant could bring an expired lease back, so a short one is tried only once.
		l.grantOnce(leases, id, ttl)
		return
	}
	atOnce := l.apply(leaseThing(id), fmt.Sprint("ttl ", ttl), "already exists", func(ctx context.Context) (response, error) {
		return leases.LeaseGrant(ctx, &pb.LeaseGrantRequest{ID: id, TTL: ttl})
	})
	l.attach(id)
	if atOnce && rng.IntN(4) > 0 {
		l.insist("revoking a lease", func(ctx context.Context) error { return ignore(l.client.Revoke(ctx, id), sdk.ErrLeaseNotFound) })
	}
}

func (l *load) grantOnce(leases pb.LeaseClient, id, ttl int64) {
	ctx, cancel := context.WithTimeout(l.t.Context(), requestTimeout)
	defer cancel()
	low := l.written.Load()
	r, err := leases.LeaseGrant(ctx, &pb.LeaseGrantRequest{ID: id, TTL: ttl})
	if err == nil {
		low = r.Header.Revision
		l.model.record(leaseThing(id), fmt.Sprint("ttl ", ttl), low, low)
		if l.attach(id) {
			return
		}
	}
	// No key tells when this lease ends, if it ever existed.
	l.insist("revoking a lease", func(ctx context.Context) error { return ignore(l.client.Revoke(ctx, id), sdk.ErrLeaseNotFound) })
	l.model.record(leaseThing(id), "", low, l.currentRevision())
}

// attach puts a key on a lease, and reports whether the lease still existed.
func (l *load) attach(id int64) (ok bool) {
	l.quiet.RLock()
	defer l.quiet.RUnlock()
	l.insist("attaching a key", func(ctx context.Context) error {
		_, err := l.client.Put(ctx, fmt.Sprint(leasedPrefix, id), nil, sdk.WithLease(id))
		ok = err == nil
		return ignore(err, sdk.ErrLeaseNotFound)
	})
	return ok
}

func ignore(err, harmless error) error {
	if errors.Is(err, harmless) {
		return nil
	}
	return err
}

func describeRole(permissions ...*authpb.Permission) string {
	s := "permissions"
	for _, p := range permissions {
		s += fmt.Sprintf(" %v %q-%q", p.PermType, p.Key, p.RangeEnd)
	}
	return s
}

func (l *load) recordAccounts() {
	ctx, auth := l.t.Context(), pb.NewAuthClient(l.client.Conn())
	for _, name := range must.Get(auth.UserList(ctx, &pb.AuthUserListRequest{})).Users {
		l.model.record("user "+name, fmt.Sprint(
			"roles ", must.Get(auth.UserGet(ctx, &pb.AuthUserGetRequest{Name: name})).Roles,
		), 0, 0)
	}
	for _, name := range must.Get(auth.RoleList(ctx, &pb.AuthRoleListRequest{})).Roles {
		var permissions []*authpb.Permission
		if name != "root" { // its permissions are implied, not stored
			permissions = must.Get(auth.RoleGet(ctx, &pb.AuthRoleGetRequest{Role: name})).Perm
		}
		l.model.record("role "+name, describeRole(permissions...), 0, 0)
	}
}

// changeAccounts adds a role and a user who has it, and usually deletes them again.
func (l *load) changeAccounts(rng *rand.Rand, n int) {
	auth, name := pb.NewAuthClient(l.client.Conn()), fmt.Sprint("account-", n)
	role, user := "role "+name, "user "+name
	permission := &authpb.Permission{PermType: authpb.Permission_Type(rng.IntN(3)), Key: []byte("/data/" + name)}
	steps := []struct {
		thing, value, done string
		try                func(context.Context) (response, error)
	}{
		{role, describeRole(), "already exists", func(ctx context.Context) (response, error) {
			return auth.RoleAdd(ctx, &pb.AuthRoleAddRequest{Name: name})
		}},
		{role, describeRole(permission), "", func(ctx context.Context) (response, error) {
			return auth.RoleGrantPermission(ctx, &pb.AuthRoleGrantPermissionRequest{Name: name, Perm: permission})
		}},
		{user, "roles []", "already exists", func(ctx context.Context) (response, error) {
			return auth.UserAdd(ctx, &pb.AuthUserAddRequest{Name: name, Password: "password"})
		}},
		{user, "roles [" + name + "]", "", func(ctx context.Context) (response, error) {
			return auth.UserGrantRole(ctx, &pb.AuthUserGrantRoleRequest{User: name, Role: name})
		}},
		{user, "", "not found", func(ctx context.Context) (response, error) {
			return auth.UserDelete(ctx, &pb.AuthUserDeleteRequest{Name: name})
		}},
		{role, "", "not found", func(ctx context.Context) (response, error) {
			return auth.RoleDelete(ctx, &pb.AuthRoleDeleteRequest{Role: name})
		}},
	}
	for _, s := range steps[:min(len(steps), 4+rng.IntN(6))] {
		if !l.apply(s.thing, s.value, s.done, s.try) {
			return
		}
		l.pause(40 * time.Millisecond) // lets revisions show each step
	}
}

// changeQuota sets a quota that rejects some writes, and usually removes it again.
func (l *load) changeQuota(rng *rand.Rand, n int) {
	q := machine.PrefixQuota{Prefix: fmt.Sprintf("/quota/%d/", n), Limit: machine.Amount{Bytes: 1000 + int64(n), Keys: 1 + rng.Int64N(3)}}
	call := func(method, value, done string) bool {
		l.quiet.Lock()
		defer l.quiet.Unlock()
		l.acknowledged(l.currentRevision())
		return l.apply("quota "+q.Prefix, value, done, func(ctx context.Context) (response, error) {
			request := new(emptypb.Empty)
			request.ProtoReflect().SetUnknown(q.Encode())
			return nil, l.client.Conn().Invoke(ctx, "/musterpb.Quota/"+method, request, new(emptypb.Empty))
		})
	}
	atOnce := call("QuotaSet", fmt.Sprint(q.Limit), "")
	for i := range 3 {
		l.insist("writing under a quota", func(ctx context.Context) error {
			_, err := l.client.Put(ctx, fmt.Sprint(q.Prefix, i), []byte("value"))
			return ignore(err, sdk.ErrQuotaExceeded)
		})
	}
	if atOnce && rng.IntN(8) > 0 {
		call("QuotaRemove", "", "not found")
		l.insist("emptying a prefix", func(ctx context.Context) error {
			_, err := l.client.Delete(ctx, q.Prefix, sdk.WithPrefix())
			return err
		})
	}
}

// compact compacts what the watch has delivered, so restores must reach past compaction.
func (l *load) compact(*rand.Rand, int) {
	rev, kv := l.model.revision()-5, pb.NewKVClient(l.client.Conn())
	if rev <= l.compacted {
		return
	}
	l.compacted = rev
	l.apply("compaction", fmt.Sprint(rev), "compacted", func(ctx context.Context) (response, error) {
		return kv.Compact(ctx, &pb.CompactionRequest{Revision: rev})
	})
}
