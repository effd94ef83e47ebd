package consul

import (
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/internal/keyspace/consulstate"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/sdk"
)

const (
	sessionA = "aaaaaaaa-0000-0000-0000-000000000000"
	sessionB = "bbbbbbbb-0000-0000-0000-000000000000"
)

// putSession stores a session, which is marked as ending unless live is set.
func (r *rig) putSession(id string, live bool) {
	must.Get(r.direct.Put(
		r.Context(), keyspace.ConsulSessions+id, consulstate.Encode(consulstate.Session{Ending: !live}),
	))
}

func TestAcquireAndRelease(t *testing.T) {
	inBubble(t, func(r *rig) {
		r.putSession(sessionA, true)
		r.do("PUT kv/a?acquire="+sessionB).is(500, "=invalid session \""+sessionB+"\"\n")
		r.do("PUT kv/a?acquire=x").is(500, "invalid session")
		r.do("PUT kv/a?release=").is(500, "missing session")
		r.do("PUT kv/a?release=x").is(200, "=false")
		r.putSession(sessionB, true)

		q := r.watch("kv/a?")
		r.do("PUT kv/a?flags=1&acquire="+strings.ToUpper(sessionA)+" 1").is(200, "=true")
		r.woken(q).is(200, `{"LockIndex":1,"Key":"a","Flags":1,"Value":"MQ==","Session":"`+sessionA)
		q = r.watch("kv/a?")
		r.do("PUT kv/a?flags=1&acquire="+sessionA+" 1").is(200, "=true")
		r.do("PUT kv/a?acquire="+sessionB+" 2").is(200, "=false")
		r.do("PUT kv/a?release="+sessionB+" 2").is(200, "=false")
		r.blocked(q)
		r.do("PUT kv/a?flags=1&release="+sessionA+" 1").is(200, "=true")
		r.woken(q).is(200, `"LockIndex":1`, "!Session")

		r.do("PUT kv/a?acquire="+sessionB).is(200, "=true")
		r.do("PUT kv/a 3").is(200, "=true")
		r.do("GET kv/a").is(200, `"LockIndex":2`, sessionB)
		must.Get(r.direct.Delete(r.Context(), "a"))
		must.Get(r.direct.Put(r.Context(), "a", nil))
		r.do("GET kv/a").is(200, `"LockIndex":0`, "!Session")
		r.do("PUT kv/a?acquire="+sessionA).is(200, "=true")

		// Until the leader frees the key of an ended session, nobody can use it.
		r.putSession(sessionA, false)
		r.do("PUT kv/a?acquire="+sessionA).is(500, "invalid session")
		r.do("PUT kv/a?release="+sessionA).is(200, "=false")
		r.do("PUT kv/a?acquire="+sessionB).is(200, "=false")
	})
}

func TestADelayedOrUnreadableLockIsNotFree(t *testing.T) {
	inBubble(t, func(r *rig) {
		r.putSession(sessionA, true)
		r.do("PUT kv/a").is(200)
		created := must.Get(r.direct.Get(r.Context(), "a")).KVs[0].CreateRevision
		must.Get(r.direct.Put(r.Context(), keyspace.ConsulLocks+"a", consulstate.Encode(consulstate.Lock{
			Index: 1, Create: created, Delayed: true,
		})))
		r.txn(keyOp{Verb: verbDelete, Key: "a"}, keyOp{Verb: verbSet, Key: "a"}).is(200, `"LockIndex":0`)
		r.do("PUT kv/a?acquire="+sessionA).is(200, "=false")
		r.txn(keyOp{Verb: verbDelete, Key: "a"}, keyOp{Verb: verbLock, Key: "a", Session: sessionA}).is(409, "due to lock delay")

		must.Get(r.direct.Put(r.Context(), keyspace.ConsulLocks+"a", []byte(`{"v":2}`)))
		r.do("PUT kv/a?acquire="+sessionA).is(500, "format version 2")
		r.do("GET kv/a").is(500, keyspace.ConsulLocks+"a")
		r.do("PUT kv/a 1").is(200, "=true")
	})
}

func TestAnUnreadableLockDoesNotFailAListing(t *testing.T) {
	inBubble(t, func(r *rig) {
		r.do("PUT kv/a").is(200)
		r.do("PUT kv/b").is(200)
		for _, key := range []string{"b", "missing"} {
			must.Get(r.direct.Put(r.Context(), keyspace.ConsulLocks+key, []byte(`{"v":2}`)))
		}
		r.do("GET kv/?recurse").is(200, `"Key":"a"`, consulstate.UnknownHolder, "!missing")
		r.txn(keyOp{Verb: verbGetTree, Key: "b"}).is(200, consulstate.UnknownHolder, "!missing")
		r.do("GET kv/a?recurse").is(200, "!Session")
		r.txn(keyOp{Verb: verbGetTree, Key: "b"}, keyOp{Verb: verbCheckSession, Key: "b"}).is(500, "muster ctl del")
	})
}

func TestWritingTheSameValueChangesNothing(t *testing.T) {
	inBubble(t, func(r *rig) {
		r.do("PUT kv/a?flags=1 1").is(200)
		q := r.watch("kv/a?")
		r.do("PUT kv/a?flags=1 1").is(200, "=true")
		r.do("PUT kv/a?flags=1&cas="+r.do("GET kv/a").index()+" 1").is(200, "=true")
		r.blocked(q)
		r.do("PUT kv/a 1").is(200, "=true")
		r.woken(q).is(200, `"Flags":0`)

		lease := must.Get(r.direct.Grant(r.Context(), time.Minute))
		must.Get(r.direct.Put(r.Context(), "a", []byte("1"), sdk.WithLease(lease.ID)))
		r.do("PUT kv/a 1").is(200, "=true")
		if kv := must.Get(r.direct.Get(r.Context(), "a")).KVs[0]; kv.Lease != 0 {
			r.Error("the key would still expire")
		}
	})
}

func TestTheIndexOfAPrefixChangesOnlyWithItsKeys(t *testing.T) {
	inBubble(t, func(r *rig) {
		r.do("PUT kv/app/a/1").is(200)
		r.do("PUT kv/app/b").is(200)
		r.do("GET kv/app/?keys&seperator=/").is(200, `=["app/a/","app/b"]`) //nolint:misspell // as in Consul
		for i, path := range []string{"kv/app/?recurse&", "kv/app/?keys&", "kv/none?"} {
			first := r.do("GET " + path)
			r.do("PUT kv/other " + strconv.Itoa(i)).is(200)
			must.Get(0, r.direct.Compact(
				r.Context(), must.Get(r.direct.Put(r.Context(), "another", nil)).Header.Revision,
			))
			if index := r.do("GET " + path).index(); index != first.index() {
				r.Errorf("%s: the index went from %s to %s", path, first.index(), index)
			}
			r.blocked(r.watch(path))
		}
		before := r.do("GET kv/app/?recurse")
		r.do("DELETE kv/app/a/1").is(200)
		r.do("GET kv/app/?recurse").after(before)
	})
}

func TestTheIndexOfAMissingKeyNeverGoesBack(t *testing.T) {
	inBubble(t, func(r *rig) {
		r.do("GET kv/a").is(404)
		r.do("PUT kv/a 1").is(200)
		present := r.do("GET kv/a")
		r.do("DELETE kv/a").is(200)
		absent := r.do("GET kv/a")
		absent.after(present)

		// The key comes and goes without being read. A query from the index of its write notices.
		r.do("PUT kv/a 2").is(200)
		r.do("DELETE kv/a").is(200)
		woken := r.do("GET kv/a?index=" + strconv.Itoa(must.Get(strconv.Atoi(absent.index()))+1))
		woken.after(absent)
		if index := r.do("GET kv/a").index(); index != woken.index() {
			r.Errorf("the index went from %s to %s", woken.index(), index)
		}
	})
}

func TestALaggingReadDoesNotTakeTheIndexOfNewerContent(t *testing.T) {
	var x rangeIndexes
	k, older, newer := keyRange{"a", true}, rangeContent{count: 2, newest: 5}, rangeContent{count: 1, newest: 5}
	for i, step := range []struct {
		content   rangeContent
		rev, want int64
	}{{newer, 9, 9}, {older, 6, 6}, {newer, 12, 9}, {rangeContent{history: "restored", count: 1, newest: 5}, 7, 7}} {
		if got := x.observe(k, step.content, step.rev); got != step.want {
			t.Errorf("step %d: got index %d, want %d", i, got, step.want)
		}
	}
	for i := range 2 * maxSeenRanges {
		x.observe(keyRange{key: strconv.Itoa(i)}, older, 20)
	}
	if len(x.seen) != maxSeenRanges {
		t.Errorf("%d ranges are remembered", len(x.seen))
	}
}
