package httpapi_test

import (
	"context"
	"encoding/json"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/recipes/lock"
	"github.com/musterhq/muster/recipes/queue"
	"github.com/musterhq/muster/recipes/topic"
	"github.com/musterhq/muster/sdk"
)

func TestHTTPAndGoClientsExcludeEachOtherWithRisingTokens(t *testing.T) {
	r := newRig(t)
	session := must.Get(sdk.NewSession(r.ctx, r.client))
	defer session.Close(r.ctx)
	ways := []func() (token int64, release func()){
		func() (int64, func()) {
			a := r.want(200, "POST locks/a%2Fb")
			return a.Revision, func() { r.want(204, "DELETE locks/a%2Fb?lease="+a.Lease) }
		},
		func() (int64, func()) {
			s := r.stream("POST locks/a%2Fb?wait=1m&ttl=1h")
			return s.next("acquired").Revision, func() { s.Close() }
		},
		func() (int64, func()) {
			l := must.Get(lock.NewMutex(session, "a/b").Lock(r.ctx))
			return l.Token().Revision, func() { l.Unlock(r.ctx) }
		},
	}
	var inside, last atomic.Int64
	var clients sync.WaitGroup
	for i := range 6 {
		clients.Go(func() {
			for range 10 {
				token, release := ways[i%3]()
				equal(t, "holders", inside.Add(1), 1)
				equal(t, "the token rises", last.Swap(token) < token, true)
				equal(t, "the holder's token", r.want(200, "GET locks/a%2Fb").Revision, token)
				inside.Add(-1)
				release()
			}
		})
	}
	clients.Wait()
	r.awaitKeys("", 0)
}

func TestAnExpiredHolderCannotTouchItsSuccessor(t *testing.T) {
	r := newRig(t)
	old := r.want(200, "POST locks/l?ttl=1&wait=1ns")
	next := r.want(200, "POST locks/l")
	r.want(404, "POST locks/l/renew?lease="+old.Lease)
	r.want(404, "DELETE locks/l?lease="+old.Lease)
	r.want(404, "DELETE locks/other?lease="+next.Lease)
	r.want(409, "POST locks/l?wait=0")
	r.want(409, "POST locks/l?wait=200ms")
	equal(t, "the renewed token", r.want(200, "POST locks/l/renew?lease="+next.Lease).Revision, next.Revision)

	leaver := r
	var leave context.CancelFunc
	leaver.ctx, leave = context.WithCancel(r.ctx)
	go leaver.send("POST locks/l?ttl=1h", "")
	r.awaitKeys("l/", 2)
	leave()
	r.awaitKeys("l/", 1)
}

func TestStreamReportsLostHoldAndShutdownKeepsLease(t *testing.T) {
	r := newRig(t)
	deleted, kept := r.stream("POST locks/deleted?ttl=4"), r.stream("POST locks/kept")
	must.Get(r.client.Delete(r.ctx, deleted.next("acquired").Key))
	deleted.next("ended")
	key, waiter := kept.next("acquired").Key, r.later(503, "POST locks/kept")
	r.awaitKeys("kept/", 2)
	r.api.Close()
	kept.next("ended")
	<-waiter
	left := must.Get(r.client.Get(r.ctx, "kept/", sdk.WithPrefix()))
	equal(t, "only the holder is left", left.Count == 1 && left.KVs[0].Key == key, true)
}

func TestSemaphoresAndElections(t *testing.T) {
	r := newRig(t)
	r.want(400, "POST semaphores/s")
	two := r.want(200, "POST semaphores/s?limit=3&permits=2")
	r.want(400, "POST semaphores/s?limit=4")
	r.want(200, "POST semaphores/s")
	r.want(409, "POST semaphores/s?wait=0")
	waiter := r.later(200, "POST semaphores/s")
	r.want(200, "POST semaphores/s/renew?lease="+two.Lease)
	r.want(204, "DELETE semaphores/s?lease="+two.Lease)
	<-waiter

	r.want(404, "GET elections/e")
	observer := r.stream("GET elections/e")
	observer.next("vacant")
	first := r.want(200, "POST elections/e one")
	equal(t, "the leader", observer.next("holder").Value, "one")
	second := r.later(200, "POST elections/e two")
	r.awaitKeys("e/", 2)
	r.want(204, "PUT elections/e?lease="+first.Lease+" moved")
	equal(t, "the new value", observer.next("holder").Value, "moved")
	r.want(204, "DELETE elections/e?lease="+first.Lease)
	equal(t, "the successor", observer.next("holder").Revision, (<-second).Revision)
	r.want(404, "PUT elections/e?lease="+first.Lease+" late")
}

func (a answer) to(verb string) string {
	return fmt.Sprintf("POST queues/q/items/%s/%s?lease=%s", a.ID, verb, a.Lease)
}

func TestAnItemComesBackUntilItIsAckedOrDead(t *testing.T) {
	r := newRig(t)
	r.want(204, "POST queues/q/claim?wait=100ms")
	value := "\xff" + strings.Repeat("long", 1000)
	id := r.want(200, "POST queues/q/items?dedup_id=d "+value).ID
	equal(t, "a duplicate's id", r.want(200, "POST queues/q/items?dedup_id=d again").ID, id)
	r.want(429, "POST queues/q/items?max_depth=1 more")
	expired := r.want(200, "POST queues/q/claim?ttl=1")
	connected := r.stream("POST queues/q/claim?ttl=1h")
	equal(t, "the value", string(connected.next("acquired").Base64), value)
	r.want(404, expired.to("ack"))
	connected.Close()
	third := r.want(200, "POST queues/q/claim")
	equal(t, "the attempt", third.Attempt, 3)
	equal(t, "the renewed token", r.want(200, third.to("renew")).Revision, third.Revision)
	r.want(404, answer{ID: "another", Lease: third.Lease}.to("ack"))
	r.want(204, third.to("nack")+"&max_attempts=3&reason=broken")
	r.want(404, third.to("ack"))
	equal(t, "dead letters", r.want(200, "GET queues/q").Dead, 1)
	for letter := range queue.New(r.client, "q").Dead(r.ctx) {
		equal(t, "the reason", letter.Reason, "broken")
	}
}

func TestCompetingWorkersAckEachItemOnce(t *testing.T) {
	r := newRig(t)
	const items = 100
	var acked sync.Map
	var left atomic.Int64
	var workers sync.WaitGroup
	left.Store(items)
	for i := range 5 {
		workers.Go(func() {
			for left.Load() > 0 && !t.Failed() {
				// Use short waits, so that some of them time out while an item is being assigned.
				got := must.Get(r.send(fmt.Sprintf("POST queues/q/claim?max_attempts=0&wait=%dms", 1+i*i*10), ""))
				var a answer
				json.NewDecoder(got.Body).Decode(&a)
				if got.StatusCode != 200 {
					equal(t, "the status with "+a.Error, got.StatusCode, 204)
				} else if a.Attempt == 1 && strings.HasSuffix(a.Value, "0") {
					r.want(204, a.to("nack"))
				} else {
					r.want(204, a.to("ack"))
					_, twice := acked.Swap(a.Value, true)
					equal(t, a.Value+" was acked before", twice, false)
					left.Add(-1)
				}
				got.Body.Close()
			}
		})
	}
	for i := range items {
		r.want(200, fmt.Sprint("POST queues/q/items job-", i))
		for i%4 == 0 && left.Load() >= int64(items-i) && !t.Failed() {
			<-time.After(5 * time.Millisecond) // let the workers run out of items
		}
	}
	workers.Wait()
	r.awaitKeys("", 0)
}

func TestASubscriptionResumesInsideABatchAndReportsGaps(t *testing.T) {
	r := newRig(t)
	r.want(200, "POST topics/t old")
	s := r.stream("GET topics/t")
	began := s.next("subscribed").eventID
	must.Get(topic.New(r.client, "t").Publish(r.ctx, []byte("a\nb"), []byte("c")))
	first := s.next("message")
	resume := func(from string) stream {
		s := r.stream("GET topics/t?from=" + from)
		s.next("subscribed")
		return s
	}
	for from, want := range map[string]string{"oldest": "old", began: "a\nb", first.eventID: "c"} {
		equal(t, "the message after "+from, resume(from).next("message").Value, want)
	}
	equal(t, "the number", r.want(200, "POST topics/t?max_count=1 last").Seq, 4)
	now := must.Get(r.client.Put(r.ctx, "other", nil)).Header.Revision
	must.Get(pb.NewKVClient(r.client.Conn()).Compact(r.ctx, &pb.CompactionRequest{Revision: now, Physical: true}))
	s = resume(first.eventID)
	equal(t, "missed", s.next("gap").Missed, 1)
	equal(t, "after the gap", s.next("message").Value, "last")
}

func TestLongRequestsFollowTheCallersPermissions(t *testing.T) {
	r := newRig(t)
	users := pb.NewAuthClient(r.client.Conn())
	must.Get(users.RoleAdd(r.ctx, &pb.AuthRoleAddRequest{Name: "app"}))
	perm := &authpb.Permission{PermType: authpb.Permission_READWRITE, Key: []byte("app"), RangeEnd: []byte("apq")}
	must.Get(users.RoleGrantPermission(r.ctx, &pb.AuthRoleGrantPermissionRequest{Name: "app", Perm: perm}))
	for name, role := range map[string]string{"root": "root", "alice": "app", "bob": "app"} {
		must.Get(users.UserAdd(r.ctx, &pb.AuthUserAddRequest{Name: name, Password: "secret"}))
		must.Get(users.UserGrantRole(r.ctx, &pb.AuthUserGrantRoleRequest{User: name, Role: role}))
	}
	must.Get(users.AuthEnable(r.ctx, &pb.AuthEnableRequest{}))
	alice, bob := r, r
	alice.user, bob.user = "alice", "bob"
	held, waiter := alice.want(200, "POST locks/app"), alice.later(200, "POST locks/app")
	alice.want(200, "POST queues/appq/items job")
	item := alice.want(200, "POST queues/appq/claim")
	subscription := bob.stream("GET topics/appt")
	subscription.next("subscribed")
	r.awaitKeys("app/", 2)

	must.Get(users.UserRevokeRole(r.ctx, &pb.AuthUserRevokeRoleRequest{Name: "bob", Role: "app"}))
	alice.want(200, "POST topics/appt secret")
	subscription.next("ended")
	for _, request := range []string{
		"POST locks/app", "GET locks/app", "DELETE locks/app?lease=" + held.Lease, "POST locks/app/renew?lease=" + held.Lease,
		"PUT elections/app?lease=" + held.Lease, "POST semaphores/apps?limit=1", "GET queues/appq", "POST queues/appq/claim",
		"POST queues/appq/items", "POST queues/appq/items/" + item.ID + "/ack?lease=" + item.Lease, "GET topics/appt", "POST topics/appt",
		"GET queues/appq/items", "PUT queues/appq/pause", "DELETE queues/appq/pause",
		"POST queues/appq/items/" + item.ID + "/cancel", "POST queues/appq/items/" + item.ID + "/expedite",
	} {
		bob.want(403, request)
		r.want(401, request)
	}
	alice.want(204, "DELETE locks/app?lease="+held.Lease)
	<-waiter // the call kept waiting although another user's permissions changed

	connected := alice.stream("POST locks/app2?ttl=4")
	connected.next("acquired")
	must.Get(users.UserChangePassword(r.ctx, &pb.AuthUserChangePasswordRequest{Name: "alice", Password: "new"}))
	equal(t, "after a new password", strings.HasPrefix(connected.next("ended").Error, "not authenticated"), true)
}

func TestBadRequestsAreRefusedAndLeaveNothing(t *testing.T) {
	r := newRig(t)
	for code, requests := range map[int][]string{
		400: {
			"POST locks/l?tll=5", "POST locks/l?ttl=0", "POST locks/l?ttl=", "POST locks/l?ttl=1&ttl=2", "POST locks/l?wait=-1", "POST locks/l?wait=1e99",
			`POST locks/l {"ttl": 5}`, "POST locks/l%2F%2F", "POST locks/" + strings.Repeat("n", 2000), "DELETE locks/l", "DELETE locks/l?lease=0",
			"POST locks/l?%zz", "POST queues/q/items?priority=128", "GET topics/t?from=1-x", "GET topics/t?from=1-1.x", "POST semaphores/s?permits=0",
		},
		404: {"POST locks/a/b", "POST locks/", "POST queues/q/items/i/ack?lease=7"},
		405: {"PUT locks/l", "GET queues/q/claim"},
		409: {"GET topics/t?from=999"},
		413: {"POST topics/t " + strings.Repeat("x", 1<<20+1)},
	} {
		for _, request := range requests {
			r.want(code, request)
		}
	}
	equal(t, "keys", must.Get(r.client.Get(r.ctx, "", sdk.WithPrefix())).Count, 0)
	equal(t, "leases", len(must.Get(r.client.Leases(r.ctx))), 0)
}
