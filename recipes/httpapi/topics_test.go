package httpapi_test

import (
	"bufio"
	"net/http"
	"strings"
	"testing"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/recipes/topic"
	"github.com/musterhq/muster/sdk"
)

// resume subscribes as a browser does when it reconnects: with the original URL and Last-Event-ID.
func (r rig) resume(path, lastEventID string) stream {
	r.Helper()
	q := must.Get(http.NewRequestWithContext(r.ctx, http.MethodGet, r.url+"/v1/"+path, nil))
	q.Header.Set("Last-Event-ID", lastEventID)
	body := must.Get(http.DefaultClient.Do(q)).Body
	s := stream{r.T, body, bufio.NewScanner(body)}
	s.next("subscribed")
	return s
}

func TestLastEventIDOverridesFromAndNamesItsHistory(t *testing.T) {
	r := newRig(t)
	r.want(200, "POST topics/t a")
	r.want(200, "POST topics/t b")
	s := r.stream("GET topics/t?from=oldest")
	s.next("subscribed")
	id := s.next("message").eventID
	equal(t, "after the ID", r.resume("topics/t?from=oldest", id).next("message").Value, "b")

	must.Get(r.client.Get(r.ctx, "any")) // the client learns the history ID from a response
	position, history, _ := strings.Cut(id, ".")
	equal(t, "the ID's history", history, r.client.History())
	equal(t, "after an ID without a history", r.resume("topics/t", position).next("message").Value, "b")
	if now := r.stream("GET topics/t").next("subscribed").eventID; history == "" || !strings.HasSuffix(now, "."+history) {
		t.Errorf("the ID of now is %q in history %q", now, history)
	}

	for _, foreign := range []string{position + ".1-2", "999-7.1-2", "2.1-2"} {
		s := r.resume("topics/t", foreign)
		equal(t, "missed after "+foreign, s.next("gap").Missed, -1)
		equal(t, "the first message after "+foreign, s.next("message").Value, "a")
	}
}

// subscribe opens a stream, and reads its first event.
func (r rig) subscribe(path string) stream {
	r.Helper()
	s := r.stream("GET " + path)
	s.next("subscribed")
	return s
}

func TestACursorIsSharedWithGo(t *testing.T) {
	r := newRig(t)
	news := topic.New(r.client, "t")
	must.Get(news.Publish(r.ctx, []byte("a"), []byte("b"), []byte("c")))

	const path = "topics/t?cursor=team%2Fa"
	first := r.subscribe(path).next("message")
	equal(t, "before the save", r.subscribe(path).next("message").Value, "a")
	r.want(204, "PUT topics/t/cursors/team%2Fa?id="+first.eventID)
	for m, err := range news.Subscribe(r.ctx, topic.FromCursor("team/a")) {
		equal(t, "in Go", string(must.Get(m, err).Value), "b")
		equal(t, "saving in Go", news.Save(r.ctx, "team/a", m), nil)
		break
	}
	equal(t, "after Go's save", r.subscribe(path).next("message").Value, "c")
	equal(t, "after Last-Event-ID", r.resume(path, first.eventID).next("message").Value, "b")

	r.want(204, "PUT topics/t/cursors/team%2Fa?id=999-7.1-2")
	equal(t, "after an ID from before a restore", r.subscribe(path).next("message").Value, "c")
}

func TestASubscriberOfAnEmptyTopicResumesWithoutLoss(t *testing.T) {
	r := newRig(t)
	var ids []string
	for _, query := range []string{"from=now", "from=oldest", "cursor=new"} {
		ids = append(ids, r.stream("GET topics/t?"+query).next("subscribed").eventID)
	}
	r.want(200, "POST topics/t a")
	r.want(200, "POST topics/t?max_count=1 b")
	for _, id := range ids {
		equal(t, "after "+id, r.resume("topics/t", id).next("message").Value, "a")
	}
}

func TestASubscriptionCreatesItsCursor(t *testing.T) {
	r := newRig(t)
	r.subscribe("topics/t?cursor=early")
	r.want(200, "POST topics/t a")
	r.want(200, "POST topics/t?max_count=1 b")
	r.subscribe("topics/t?cursor=late")
	equal(t, "compacting", r.client.Compact(r.ctx, must.Get(r.client.Put(r.ctx, "x", nil)).Header.Revision), nil)
	equal(t, "missed by the early cursor", r.subscribe("topics/t?cursor=early").next("gap").Missed, 1)
	equal(t, "first for the late cursor", r.subscribe("topics/t?cursor=late").next("message").Value, "b")
}

func TestHeadAndForeignPagesCreateNoCursor(t *testing.T) {
	r := newRig(t)
	r.want(200, "POST topics/t a")
	must.Get(http.Head(r.url + "/v1/topics/t?cursor=head")).Body.Close()

	q := must.Get(http.NewRequestWithContext(r.ctx, http.MethodGet, r.url+"/v1/topics/t?cursor=page", nil))
	q.Header.Set("Sec-Fetch-Site", "cross-site")
	body := must.Get(http.DefaultClient.Do(q)).Body
	s := stream{r.T, body, bufio.NewScanner(body)}
	s.next("subscribed")
	equal(t, "the first message", s.next("message").Value, "a")
	equal(t, "cursors", must.Get(r.client.Get(r.ctx, "t/cursors/", sdk.WithPrefix())).Count, 0)
}

func TestInvalidCursorsAreRefused(t *testing.T) {
	r := newRig(t)
	for _, request := range []string{
		"GET topics/t?cursor=", "GET topics/t?cursor=c&from=now", "PUT topics/t/cursors/c",
		"PUT topics/t/cursors/c?id=oldest", "PUT topics/t/cursors/c?id=1.1-2", "PUT topics/t/cursors/c?id=1-x",
		"PUT topics/t/cursors/" + strings.Repeat("c", 1025) + "?id=1-1",
	} {
		r.want(400, request)
	}
	r.want(409, "PUT topics/t/cursors/c?id=999-1")

	for _, value := range []string{"1 999", "nonsense"} {
		must.Get(r.client.Put(r.ctx, "t/cursors/c", []byte(value)))
		equal(t, "the status for "+value, r.subscribe("topics/t?cursor=c").next("ended").Status, 409)
	}
}

func TestASubscriberNeedsToWriteOnlyItsCursor(t *testing.T) {
	r := newRig(t)
	r.want(200, "POST topics/t a")
	users := pb.NewAuthClient(r.client.Conn())
	must.Get(users.RoleAdd(r.ctx, &pb.AuthRoleAddRequest{Name: "reader"}))
	for _, perm := range []*authpb.Permission{
		{PermType: authpb.Permission_READ, Key: []byte("t/log/"), RangeEnd: []byte("t/log0")},
		{PermType: authpb.Permission_READ, Key: []byte("t/tail")},
		{PermType: authpb.Permission_READ, Key: []byte("t/cursors/visible")},
		{PermType: authpb.Permission_READWRITE, Key: []byte("t/cursors/own")},
	} {
		must.Get(users.RoleGrantPermission(r.ctx, &pb.AuthRoleGrantPermissionRequest{Name: "reader", Perm: perm}))
	}
	for name, role := range map[string]string{"root": "root", "alice": "reader"} {
		must.Get(users.UserAdd(r.ctx, &pb.AuthUserAddRequest{Name: name, Password: "secret"}))
		must.Get(users.UserGrantRole(r.ctx, &pb.AuthUserGrantRoleRequest{User: name, Role: role}))
	}
	must.Get(users.AuthEnable(r.ctx, &pb.AuthEnableRequest{}))

	alice := r
	alice.user = "alice"
	id := alice.subscribe("topics/t?cursor=own").next("message").eventID
	alice.want(204, "PUT topics/t/cursors/own?id="+id)
	r.want(401, "PUT topics/t/cursors/own?id="+id)
	equal(t, "without write access", alice.subscribe("topics/t?cursor=visible").next("message").Value, "a")
	alice.want(403, "PUT topics/t/cursors/visible?id="+id)
	alice.want(403, "GET topics/t?cursor=other")
	alice.want(403, "POST topics/t b")
}

func TestAStreamFollowsItsCursor(t *testing.T) {
	r := newRig(t)
	const cursor = "topics/t/cursors/c"
	s := r.subscribe("topics/t?cursor=c")
	r.want(404, "POST "+cursor+"/seek?to=1")
	r.want(200, "POST topics/t a")
	r.want(200, "POST topics/t b")
	first, second := s.next("message").eventID, s.next("message").eventID
	r.want(204, "POST "+cursor+"/failure?reason=bad&id="+first)
	r.want(200, "POST "+cursor+"/skip?seq=0")
	r.want(204, "PUT "+cursor+"?id="+second)

	plain := r.subscribe("topics/t?from=oldest").next("message").eventID
	resumed := r.resume("topics/t", first).next("message").eventID
	r.want(200, "POST "+cursor+"/seek?to=1")
	r.want(200, "PUT "+cursor+"?id="+plain)
	r.want(200, "PUT "+cursor+"?id="+resumed)
	again := s.next("message")
	equal(t, "after the seek", again.Value, "a")
	r.want(200, "PUT "+cursor+"?id="+second)
	equal(t, "after an earlier delivery's save", r.subscribe("topics/t?cursor=c").next("message").Value, "a")
	equal(t, "after resuming", r.resume("topics/t?cursor=c", second).next("message").Value, "a")
	r.want(204, "PUT "+cursor+"?id="+again.eventID)

	r.want(200, "POST topics/t/trim?keep=0")
	equal(t, "missed after resuming", r.resume("topics/t?cursor=c", again.eventID).next("gap").Missed, 1)
	gap := r.subscribe("topics/t?cursor=c").next("gap")
	r.want(204, "PUT "+cursor+"?id="+gap.eventID)

	for request, status := range map[string]int{
		"c/seek?to=0": 400, "c/seek?to=start": 400, "c/skip": 400, "c/failure?id=1-1": 400,
		"c/seek?to=9": 409, "c/skip?seq=3": 409, "d/skip?seq=1": 404, "c/seek?to=end": 200,
	} {
		r.want(status, "POST topics/t/cursors/"+request)
	}
}
