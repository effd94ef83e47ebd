package catalog

import (
	"context"
	"fmt"
	"net"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/linkstate"
	"github.com/musterhq/muster/internal/testutil/golden"
	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/sdk"
)

// dumpLinks formats the remote replicas in a snapshot.
func dumpLinks(s *Snapshot) (out string) {
	_, err := s.In("none")
	if len(s.Links()) == 0 {
		return fmt.Sprintf("%q has no links: %.39s\n", s.DC(), err)
	}
	for _, l := range s.Links() {
		out += fmt.Sprintf("%s→%s at %d stale=%t expired=%t %.20q", s.DC(), l.Name, l.SourceRev, l.Stale, l.Expired, l.Error)
		there, err := s.In(l.Name)
		if err != nil {
			out += fmt.Sprintf(" %.60s\n", err)
			continue
		}
		for v := range there.Services("") {
			out += fmt.Sprintf(" %s.%s/%d", v.Name, there.DC(), v.Policy.DNSTTL)
			for _, i := range v.Instances {
				out += fmt.Sprintf(" %s.%s=%s", i.Instance.ID, i.Instance.DC, i.Status)
				for _, e := range i.Instance.Endpoints {
					out += "," + e.String()
				}
			}
		}
		out += "\n"
	}
	return out
}

// Each step prints the changes passed to OnChange, and the remote replicas if they have changed.
func TestLinksTranscript(t *testing.T) {
	golden.Play(t, "testdata/links.txt", func(t *testing.T) func(string) string {
		var mu sync.Mutex // guards the recorded changes
		var reported, shown string
		cfg := Config{Client: membertest.Open(t).Client(t), MaxAge: time.Minute, File: filepath.Join(t.TempDir(), "registry"), OnChange: func(ch Change) {
			mu.Lock()
			defer mu.Unlock()
			reported += fmt.Sprintln("changed:", ch.Services, "and far", slices.SortedFunc(slices.Values(ch.Far), func(a, b ServiceName) int { return strings.Compare(a.Name, b.Name) }))
		}}
		c, err := Open(t.Context(), cfg)
		must.Do(t, err)
		t.Cleanup(func() { c.Close() })
		must.Do(t, c.Await(t.Context(), 1))
		return func(step string) string {
			switch words := strings.Fields(step); words[0] {
			case "follow":
				c.FollowLinks()
			case "read": // read one service, or all services, from the given data centres
				s, err := NewSnapshot(1).ReadLinks(t.Context(), cfg.Client, map[string]ServiceName{"web": {"default", "web"}}[words[1]], words[2:]...)
				must.Do(t, err)
				return dumpLinks(s)
			case "restart": // restart while the store is unreachable
				c.Close()
				cfg.Client, err = sdk.Open(t.Context(), sdk.Config{Endpoints: []string{"member:1"}, Dial: func(context.Context, string) (net.Conn, error) { return nil, net.ErrClosed }})
				must.Do(t, err)
				t.Cleanup(func() { c.Close(); cfg.Client.Close() })
				cfg.MaxAge = 0
				c, err = Open(t.Context(), cfg)
				must.Do(t, err)
			case "await":
				ctx, cancel := context.WithTimeout(t.Context(), time.Second)
				defer cancel()
				if len(words) == 1 {
					return fmt.Sprint(c.Await(ctx, 1))
				}
				rev := golden.Write(t, cfg.Client, "key /other x")
				return fmt.Sprint(c.Await(ctx, rev), ", then for the next revision: ", c.Await(ctx, rev+1))
			default:
				golden.Write(t, cfg.Client, step)
			}
			synctest.Wait()
			mu.Lock()
			defer mu.Unlock()
			out := reported
			reported = ""
			if dumpLinks(c.Snapshot()) != shown {
				shown = dumpLinks(c.Snapshot())
				out += shown
			}
			return out
		}
	})
}

func TestLinksRelistDropsMissingCopies(t *testing.T) {
	var got string
	m := newLinksMirror(quiet(), func(links []Link, changed Change) {
		got = fmt.Sprint(changed.Far)
		for _, l := range links {
			got += fmt.Sprint(" ", l.Name, l.snap.instances)
		}
	})
	key, value := inst("default", "web", "a", "h1")
	web, cursor := sdk.KV{Key: linkstate.Key("eu", key), Value: []byte(value)}, sdk.KV{Key: linkstate.CursorKey("eu"), Value: linkstate.Cursor{}.Encode()}
	for rev, c := range []struct {
		listed []sdk.KV
		want   string
	}{{[]sdk.KV{cursor, web}, "[default/web] eu1"}, {[]sdk.KV{web}, "[]"}, {[]sdk.KV{cursor}, "[default/web] eu0"}, {nil, "[]"}} {
		m.Begin(true)
		for _, kv := range c.listed {
			m.Apply(sdk.Event{KV: kv})
		}
		m.Commit(int64(rev))
		if got != c.want {
			t.Errorf("listing %d: got %s, want %s", rev, got, c.want)
		}
	}
	if len(m.copies) > 0 {
		t.Errorf("left behind: %v", m.copies)
	}
}

func TestLinksThatArriveWhileASnapshotIsBuiltAreKept(t *testing.T) {
	c, old, links := newCatalog(Config{}), NewSnapshot(1), &linkSet{}
	c.snap.Store(old.withLinks(links))
	c.publish(Change{Old: old, New: NewSnapshot(2)})
	if c.Snapshot().links != links {
		t.Error("they are lost")
	}
}

func TestACopyDoesNotExpireBeforeItIsStale(t *testing.T) {
	now := time.Now()
	if set, next := ageLinks([]Link{{Heard: now.Add(-time.Second)}}, now, time.Second); set.all[0].Expired || next.Sub(now) != linkstate.StaleAfter-time.Second {
		t.Errorf("got %+v until %v", set.all, next.Sub(now))
	}
}

func TestReplicaKeepsHealthThatPrecedesItsCursor(t *testing.T) {
	var links []Link
	m := newLinksMirror(quiet(), func(l []Link, _ Change) { links = l })
	instanceKey, instance := inst("default", "web", "a", "h1")
	healthKey, critical := health("default", "web", "a", registry.StatusCritical)
	for i, kv := range []sdk.KV{
		{Key: linkstate.Key("eu", healthKey), Value: []byte(critical)},
		{Key: linkstate.CursorKey("eu"), Value: linkstate.Cursor{Heard: time.Now()}.Encode()},
		{Key: linkstate.Key("eu", instanceKey), Value: []byte(instance)},
	} {
		m.Begin(i == 0)
		m.Apply(sdk.Event{KV: kv})
		m.Commit(int64(i + 1))
	}
	if got := links[0].snap.Instance("", "web", "a").Status; got != registry.StatusCritical {
		t.Errorf("the instance is %v", got)
	}
}
