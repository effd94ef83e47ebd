package sdk_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/core/node/restore"
	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/sdk"
)

func add(values map[string][]byte, key string, n int) {
	old, _ := strconv.Atoi(string(values[key]))
	values[key] = strconv.AppendInt(nil, int64(old+n), 10)
}

func increment(values map[string][]byte) error { add(values, "n", 1); return nil }

func valueOf(t *testing.T, c *sdk.Client, key string) string {
	kv, _ := must.Get(c.Get(t.Context(), key)).First()
	return string(kv.Value)
}

// writes inspects a request. The first result is true if the request is a transaction that writes.
// The second is true if the write is a real commit, rather than a put that keeps the key's value.
func writes(request any) (write, commit bool) {
	txn, _ := request.(*pb.TxnRequest)
	for _, op := range txn.GetSuccess() {
		if op.GetRequestRange() == nil {
			return true, !op.GetRequestPut().GetIgnoreValue()
		}
	}
	return false, false
}

func TestUpdateAppliesEachTransferOnceDespiteLostMessages(t *testing.T) {
	const workers, transfers = 5, 15
	// few accounts, so that concurrent transfers are often identical
	accounts := []string{"a", "b", "c"}
	for seed := range uint64(4) {
		synctest.Test(t, func(t *testing.T) {
			m := membertest.Open(t)
			direct := m.Client(t)
			for _, key := range accounts {
				must.Get(direct.Put(t.Context(), key, []byte("0")))
			}
			var mu sync.Mutex
			faults, lostCommits, want := rand.New(rand.NewPCG(seed, 0)), 0, map[string]int{}
			c := intercepted(t, m, func(request any, execute func()) error {
				write, commit := writes(request)
				mu.Lock()
				fault, delay := faults.IntN(10), time.Duration(faults.IntN(5000))*time.Microsecond
				if commit && fault < 3 {
					lostCommits++
				}
				mu.Unlock()
				time.Sleep(delay)
				switch {
				case !write || fault > 2:
					execute()
					return nil
				case fault == 0: // the reply is lost
					execute()
				case fault == 1: // the request is delayed
					time.AfterFunc(10*delay, execute)
				}
				return errReset
			})
			var wg sync.WaitGroup
			for w := range uint64(workers) {
				wg.Go(func() {
					random := rand.New(rand.NewPCG(seed, w+1))
					for range transfers {
						i := random.IntN(2)
						from, to := accounts[i], accounts[i+1]
						if _, err := sdk.Update(t.Context(), c, []string{from, to}, func(values map[string][]byte) error {
							add(values, from, -1)
							add(values, to, 1)
							return nil
						}); err != nil {
							t.Errorf("seed %d: %v", seed, err)
						}
						mu.Lock()
						want[from]--
						want[to]++
						mu.Unlock()
					}
				})
			}
			wg.Wait()
			time.Sleep(time.Second) // let delayed requests arrive
			for _, key := range accounts {
				if got := valueOf(t, direct, key); got != strconv.Itoa(want[key]) {
					t.Errorf("seed %d: %s = %s; want %d", seed, key, got, want[key])
				}
			}
			if n := must.Get(direct.Get(t.Context(), "", sdk.WithPrefix())).Count; n != 3 || lostCommits < 10 {
				t.Errorf("seed %d: %d keys after %d lost commits; want 3 after at least 10", seed, n, lostCommits)
			}
		})
	}
}

func TestUpdateResolvesALostCommit(t *testing.T) {
	type scene struct {
		*testing.T
		m       *membertest.Member
		direct  *sdk.Client
		execute func()
	}
	put := func(s scene, key, value string) int64 {
		return must.Get(s.direct.Put(s.Context(), key, []byte(value))).Header.Revision
	}
	compact := func(s scene) { must.Get(0, s.direct.Compact(s.Context(), put(s, "unrelated", ""))) }
	remove := func(values map[string][]byte) error { delete(values, "n"); return nil }
	move := func(values map[string][]byte) error {
		values["new"] = append(values["new"], values["n"]...)
		return remove(values)
	}
	for name, c := range map[string]struct {
		change  func(map[string][]byte) error
		during  func(scene) // runs in place of the first commit
		want    string      // values of the keys "n" and "new", as N/NEW; "n" starts as 1
		unknown bool
	}{
		"request lost":          {increment, func(scene) {}, "2/", false},
		"reply lost":            {increment, func(s scene) { s.execute() }, "2/", false},
		"delayed":               {increment, func(s scene) { time.AfterFunc(time.Second, s.execute) }, "2/", false},
		"applied, then changed": {increment, func(s scene) { s.execute(); put(s, "n", "7") }, "7/", false},
		"applied, then deleted": {increment, func(s scene) {
			s.execute()
			must.Get(s.direct.Delete(s.Context(), "n"))
		}, "/", false},
		"overtaken": {increment, func(s scene) { put(s, "n", "7") }, "8/", false},
		"identical update": {increment, func(s scene) {
			must.Get(sdk.Update(s.Context(), s.direct, []string{"n"}, increment))
		}, "3/", false},
		"identical update, then other": {increment, func(s scene) {
			must.Get(sdk.Update(s.Context(), s.direct, []string{"n"}, increment))
			put(s, "n", "7")
		}, "8/", false},
		"identical put after an update": {increment, func(s scene) {
			must.Get(sdk.Update(s.Context(), s.direct, []string{"n"}, increment))
			put(s, "n", "2")
		}, "3/", false},
		"identical put":         {increment, func(s scene) { put(s, "n", "2") }, "2/", true},
		"identical, then other": {increment, func(s scene) { put(s, "n", "2"); put(s, "n", "7") }, "7/", true},
		"compacted":             {increment, func(s scene) { s.execute(); compact(s) }, "2/", false},
		"changed and compacted": {increment, func(s scene) { s.execute(); put(s, "n", "7"); compact(s) }, "7/", true},
		"restored": {increment, func(s scene) {
			backup := s.m.View()
			s.execute()
			s.m.Replace(s.T, backup, restore.Options{})
		}, "1/", true},
		"move applied":       {move, func(s scene) { s.execute(); put(s, "n", "7") }, "7/1", false},
		"delete lost":        {remove, func(scene) {}, "/", false},
		"deleted by another": {remove, func(s scene) { must.Get(s.direct.Delete(s.Context(), "n")) }, "/", true},
		"created and deleted": {func(v map[string][]byte) error {
			add(v, "new", 1)
			return nil
		}, func(s scene) { s.execute(); must.Get(s.direct.Delete(s.Context(), "new")) }, "1/", true},
		"guard holds again": {
			func(v map[string][]byte) error {
				if v["new"] != nil {
					return nil
				}
				return increment(v)
			},
			func(s scene) {
				put(s, "new", "x")
				time.AfterFunc(time.Second, func() { must.Get(s.direct.Delete(s.Context(), "new")); s.execute() })
			}, "1/", false,
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				m := membertest.Open(t)
				s := scene{T: t, m: m, direct: m.Client(t)}
				put(s, "n", "1")
				var lost atomic.Bool
				client := intercepted(t, m, func(request any, execute func()) error {
					if _, commit := writes(request); commit && lost.CompareAndSwap(false, true) {
						c.during(scene{t, m, s.direct, execute})
						return errReset
					}
					execute()
					return nil
				})
				_, err := sdk.Update(timeout(t, time.Minute), client, []string{"n", "new"}, c.change)
				time.Sleep(2 * time.Second)
				got := valueOf(t, s.direct, "n") + "/" + valueOf(t, s.direct, "new")
				if got != c.want || errors.Is(err, sdk.ErrUnknownOutcome) != c.unknown || err != nil && !c.unknown {
					t.Errorf("got %s, %v; want %s, unknown = %v", got, err, c.want, c.unknown)
				}
			})
		})
	}
}

func TestUpdateWritesOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := membertest.Open(t).Client(t)
		before := must.Get(c.Put(t.Context(), "n", []byte("1"))).Header.Revision
		if rev := must.Get(sdk.Update(t.Context(), c, []string{"n"}, increment)); rev != before+1 {
			t.Errorf("the update advanced the revision from %d to %d", before, rev)
		}
	})
}

func TestUpdateWaitsThroughAnOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := &link{member: membertest.Open(t)}
		l.sever()
		c := connect(t, l.dial, "m:1")
		_, err := sdk.Update(timeout(t, 7*time.Second), c, []string{"n"}, increment)
		if !errors.Is(err, context.DeadlineExceeded) || !errors.Is(err, sdk.ErrUnavailable) || errors.Is(err, sdk.ErrUnknownOutcome) {
			t.Errorf("got %v; want the deadline and ErrUnavailable", err)
		}
		time.AfterFunc(40*time.Second, func() { l.cut.Store(false) })
		if _, err := sdk.Update(t.Context(), c, []string{"n"}, increment); err != nil || valueOf(t, c, "n") != "1" {
			t.Errorf("got %v and n = %q; want 1", err, valueOf(t, c, "n"))
		}
	})
}

func TestUpdateKeepsLeasesAndNeedsOnlyItsKeys(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, ctx := membertest.Open(t), t.Context()
		root := m.EnableAuth(t, "ann")
		membertest.Grant(t, root, "ann", authpb.Permission_READWRITE, "n")
		membertest.Grant(t, root, "ann", authpb.Permission_READ, "limit")
		lease := must.Get(root.Grant(ctx, time.Hour)).ID
		must.Get(root.Put(ctx, "n", []byte("1"), sdk.WithLease(lease)))
		must.Get(root.Put(ctx, "limit", []byte("9")))
		ann, keys := m.Login(t, "ann"), []string{"n", "limit", "n"}
		rev := must.Get(sdk.Update(ctx, ann, keys, func(v map[string][]byte) error { v["n"][0]++; return nil }))
		for want, change := range map[error]func(map[string][]byte) error{
			nil:                     func(map[string][]byte) error { return nil },
			sdk.ErrNoLeader:         func(v map[string][]byte) error { clear(v); return fmt.Errorf("own: %w", sdk.ErrNoLeader) },
			sdk.ErrInvalid:          func(v map[string][]byte) error { v["other"] = nil; return nil },
			sdk.ErrPermissionDenied: func(v map[string][]byte) error { add(v, "limit", 1); return increment(v) },
		} {
			if _, err := sdk.Update(ctx, ann, keys, change); !errors.Is(err, want) {
				t.Errorf("got %v; want %v", err, want)
			}
		}
		kv, _ := must.Get(root.Get(ctx, "n")).First()
		if string(kv.Value) != "2" || kv.Lease != lease || kv.ModRevision != rev || !slices.Equal(keys, []string{"n", "limit", "n"}) {
			t.Errorf("got %+v, keys %q; want 2 at revision %d with lease %d", kv, keys, rev, lease)
		}
	})
}

func TestUpdateDoesNotBlameAHealthyClusterForItsDeadline(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := intercepted(t, membertest.Open(t), func(_ any, execute func()) error {
			execute()
			time.Sleep(time.Second)
			return nil
		})
		must.Get(c.Put(t.Context(), "n", []byte("0")))
		_, err := sdk.Update(timeout(t, time.Second/2), c, []string{"n"}, increment)
		isMisleading := errors.Is(err, sdk.ErrUnavailable) || errors.Is(err, sdk.ErrUnknownOutcome)
		if !errors.Is(err, context.DeadlineExceeded) || isMisleading {
			t.Errorf("during the read: got %v; want only the deadline", err)
		}
		_, err = sdk.Update(timeout(t, 3*time.Second/2), c, []string{"n"}, increment)
		if !errors.Is(err, sdk.ErrUnknownOutcome) {
			t.Errorf("during the write: got %v; want an unknown outcome", err)
		}
		time.Sleep(time.Second) // let the delayed reply arrive
	})
}
