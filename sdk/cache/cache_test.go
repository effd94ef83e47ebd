package cache_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/musterhq/muster/sdk"
	"github.com/musterhq/muster/sdk/cache"
	"github.com/musterhq/muster/sdk/mustertest"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

func open(t *testing.T, cfg cache.Config) *cache.Cache {
	t.Helper()
	c, err := cache.Open(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(c.Close)
	return c
}

func put(t *testing.T, c *sdk.Client, key, value string) int64 {
	t.Helper()
	r, err := c.Put(t.Context(), key, []byte(value))
	if err != nil {
		t.Fatal(err)
	}
	return r.Header.Revision
}

func wait(t *testing.T, c *cache.Cache, rev int64) *cache.View {
	t.Helper()
	v, err := c.Wait(t.Context(), rev)
	if err != nil {
		t.Fatal(err)
	}
	return v
}

func keys(v *cache.View, prefix string) (out []string) {
	for kv := range v.List(prefix) {
		out = append(out, kv.Key+"="+string(kv.Value))
	}
	return out
}

func TestCache(t *testing.T) {
	cluster := mustertest.Start(t, 1)
	client := cluster.Open(sdk.Config{Timeout: time.Minute}) // a restart is slow on a busy machine

	t.Run("ReadsBackWhatWasWritten", func(t *testing.T) {
		put(t, client, "own/b/1", "x")
		put(t, client, "own/a/1", "x")
		c := open(t, cache.Config{Client: client, Prefix: "own/"})
		first := wait(t, c, 0)
		rev := put(t, client, "own/a/2", "y")
		v := wait(t, c, rev)
		if got := fmt.Sprint(keys(v, "own/a/")); got != "[own/a/1=x own/a/2=y]" {
			t.Errorf("a holds %s", got)
		}
		if _, ok := first.Get("own/a/2"); ok || first.Len() != 2 {
			t.Error("the first view has changed")
		}
		r, err := client.Delete(t.Context(), "own/a/", sdk.WithPrefix())
		if err != nil {
			t.Fatal(err)
		}
		if got := fmt.Sprint(keys(wait(t, c, r.Header.Revision), "")); got != "[own/b/1=x]" {
			t.Errorf("keys after the delete: %s", got)
		}
	})

	t.Run("ReachesRevisionsOfWritesOutsideThePrefix", func(t *testing.T) {
		c := open(t, cache.Config{Client: client, Prefix: "still/"})
		wait(t, c, 0)
		rev := put(t, client, "elsewhere", "x")
		// Keep the deadline below 30 s, because after 30 s an idle watch would request a progress
		// notification anyway.
		ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
		defer cancel()
		if v, err := c.Wait(ctx, rev); err != nil || v.Len() != 0 {
			t.Errorf("got %v, %v", v, err)
		}
		short, stop := context.WithTimeout(t.Context(), 50*time.Millisecond)
		defer stop()
		if _, err := c.Wait(short, rev+1_000_000); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("future revision: %v", err)
		}
	})

	t.Run("ViewsHoldWholeTransactionsAndEndWithTheLatest", func(t *testing.T) {
		const rounds = 300
		c := open(t, cache.Config{Client: client, Prefix: "pair/"})
		var wg sync.WaitGroup
		wg.Go(func() {
			for i := range rounds {
				value := fmt.Append(nil, i)
				if _, err := client.Txn(t.Context(), sdk.Txn{Then: []sdk.Op{sdk.OpPut("pair/a", value), sdk.OpPut("pair/b", value)}}); err != nil {
					t.Error(err)
				}
			}
		})
		for v := range c.Views(t.Context()) {
			a, ok := v.Get("pair/a")
			b, _ := v.Get("pair/b")
			if string(a.Value) != string(b.Value) {
				t.Fatalf("revision %d: a is %s and b is %s", v.Rev(), a.Value, b.Value)
			}
			if ok && string(a.Value) == fmt.Sprint(rounds-1) {
				break
			}
		}
		wg.Wait()
	})

	t.Run("ListsMoreThanAPage", func(t *testing.T) {
		const n = 4100
		var want []string
		for from := 0; from < n; from += 100 {
			var ops []sdk.Op
			for i := from; i < from+100; i++ {
				key := fmt.Sprintf("many/%05d", i)
				want = append(want, key+"=")
				ops = append(ops, sdk.OpPut(key, nil))
			}
			if _, err := client.Txn(t.Context(), sdk.Txn{Then: ops}); err != nil {
				t.Fatal(err)
			}
		}
		if got := keys(wait(t, open(t, cache.Config{Client: client, Prefix: "many/"}), 0), "many/"); !slices.Equal(got, want) {
			t.Errorf("%d keys; want %d", len(got), n)
		}
	})

	t.Run("SurvivesOutageAndCompaction", func(t *testing.T) {
		c := open(t, cache.Config{Client: client, Prefix: "away/", PingInterval: 100 * time.Millisecond})
		v := wait(t, c, put(t, client, "away/a", "1"))
		cluster.Kill(0)
		for c.Staleness() == 0 {
			<-time.After(10 * time.Millisecond)
		}
		if c.View() != v {
			t.Error("the last view is gone")
		}
		cluster.Restart(0)
		rev := put(t, client, "away/a", "2")
		if err := client.Compact(t.Context(), rev); err != nil {
			t.Fatal(err)
		}
		if got := fmt.Sprint(keys(wait(t, c, rev), "")); got != "[away/a=2]" {
			t.Errorf("keys after the outage: %s", got)
		}
		for c.Staleness() != 0 {
			<-time.After(10 * time.Millisecond)
		}
	})
}
