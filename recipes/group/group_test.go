package group_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/musterhq/muster/recipes/group"
	"github.com/musterhq/muster/recipes/internal/recipetest"
	"github.com/musterhq/muster/sdk"
	"github.com/musterhq/muster/sdk/mustertest"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

func TestGroup(t *testing.T) {
	recipetest.OnEach(t, func(t *testing.T, cluster *mustertest.Cluster) {
		c := cluster.Client()
		t.Run("a watcher sees each change as a view", func(t *testing.T) { views(t, c) })
		t.Run("a watcher continues after a compaction", func(t *testing.T) { compacted(t, c) })
	})
}

func join(t *testing.T, g *group.Group, s *sdk.Session, value string) *group.Membership {
	t.Helper()
	m, err := g.Join(t.Context(), s, []byte(value))
	if err != nil {
		t.Fatal(err)
	}
	return m
}

func values(members []group.Member) string {
	var out []string
	for _, m := range members {
		out = append(out, string(m.Value))
	}
	return fmt.Sprint(out)
}

func views(t *testing.T, c *sdk.Client) {
	g := group.New(c, "views/")
	s, dying := recipetest.Session(t, c), recipetest.Session(t, c, sdk.WithTTL(2*time.Second))
	a := join(t, g, s, "a")
	var b, lost *group.Membership
	steps := []struct {
		do                func() error
		all, joined, left string
	}{
		{func() error { b = join(t, g, s, "b"); return nil }, "[a]", "[a]", "[]"},
		{func() error { lost = join(t, g, dying, "c"); return nil }, "[a b]", "[b]", "[]"},
		{func() error { return a.Update(t.Context(), []byte("A")) }, "[a b c]", "[c]", "[]"},
		{func() error { return b.Leave(t.Context()) }, "[A b c]", "[]", "[]"},
		{func() error { return c.Revoke(t.Context(), dying.Lease()) }, "[A c]", "[]", "[b]"},
		{nil, "[A]", "[]", "[c]"},
	}
	var last group.View
	for v, err := range g.Watch(t.Context()) {
		if err != nil {
			t.Fatal(err)
		}
		joined, left := v.Since(last)
		step := steps[0]
		if values(v.Members) != step.all || values(joined) != step.joined || values(left) != step.left || v.Revision <= last.Revision {
			t.Errorf("view %d after %d: %s, joined %s, left %s; want %s, %s, %s",
				v.Revision, last.Revision, values(v.Members), values(joined), values(left), step.all, step.joined, step.left)
		}
		if step.do == nil {
			break
		}
		if err := step.do(); err != nil {
			t.Fatal(err)
		}
		last, steps = v, steps[1:]
	}
	<-lost.Context().Done()
	if err := lost.Verify(t.Context()); !errors.Is(err, group.ErrNotMember) || !errors.Is(err, sdk.ErrSessionLost) {
		t.Errorf("verify: %v; want ErrNotMember because of ErrSessionLost", err)
	}
	if v, err := g.Members(t.Context()); err != nil || values(v.Members) != "[A]" || v.Members[0].Joined != a.Token().Revision {
		t.Errorf("members: %v, %v", v, err)
	}
}

// compacted tests a watcher whose unseen changes are removed by a compaction.
func compacted(t *testing.T, c *sdk.Client) {
	g, s := group.New(c, "compacted"), recipetest.Session(t, c)
	join(t, g, s, "a")
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	first := true
	for v, err := range g.Watch(ctx) {
		if err != nil {
			t.Fatal(err)
		}
		if !first {
			if values(v.Members) != "[a b c]" {
				t.Errorf("after the compaction: %s", values(v.Members))
			}
			return
		}
		first = false
		// The watch starts only when this loop body returns, so it starts after the compaction
		// below.
		join(t, g, s, "b")
		join(t, g, s, "c")
		r, err := c.Get(ctx, "compacted/", sdk.WithPrefix())
		if err != nil {
			t.Fatal(err)
		}
		if err := c.Compact(ctx, r.Header.Revision); err != nil {
			t.Fatal(err)
		}
	}
}
