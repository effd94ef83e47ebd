package harness

import (
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"slices"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/emptypb"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/internal/protocol/musterpb"
	"github.com/musterhq/muster/internal/protocol/presence"
	"github.com/musterhq/muster/recipes/rpc/v3electionpb"
	"github.com/musterhq/muster/recipes/rpc/v3lockpb"
)

// openMethods lists the methods that any reader of the registry may call, besides the public ones.
var openMethods = strings.Fields("LeaseGrant MemberList Status QuotaList IdentityRights Follow")

// auditorMethods holds a request for each method that an auditor may call in addition. The previews
// do not ask for a dry run, and must change nothing all the same.
func auditorMethods() map[string]proto.Message {
	text := func(s string) proto.Message { return wrapperspb.Bytes([]byte(s)) }
	return map[string]proto.Message{
		"UserList": new(emptypb.Empty), "UserGet": &pb.AuthUserGetRequest{Name: "bob"},
		"RoleList": new(emptypb.Empty), "RoleGet": &pb.AuthRoleGetRequest{Role: "shop"},
		"TokenList": text("{}"), "IdentityList": text("{}"), "GroupList": text("{}"), "RoleHolders": text(`""`),
		"RolePreview":  text(`{"want": {"name": "shop"}, "force": true}`),
		"GroupPreview": text(`{"want": {"group": "new"}, "force": true}`),
	}
}

// refusedMethods holds a request for each method that checks its request instead of the caller's role.
func refusedMethods() map[string]proto.Message {
	key := []byte(secretKey)
	leader := &v3electionpb.LeaderKey{Name: key, Key: key, Rev: 1, Lease: secretLease}
	watch := &pb.WatchRequest_CreateRequest{CreateRequest: &pb.WatchCreateRequest{Key: key}}
	return map[string]proto.Message{
		"Range": &pb.RangeRequest{Key: key}, "RangeStream": &pb.RangeRequest{Key: key},
		"Put": &pb.PutRequest{Key: key}, "DeleteRange": &pb.DeleteRangeRequest{Key: key},
		"Txn":   &pb.TxnRequest{Compare: []*pb.Compare{{Key: key}}},
		"Watch": &pb.WatchRequest{RequestUnion: watch},

		"LeaseRevoke":     &pb.LeaseRevokeRequest{ID: secretLease},
		"LeaseKeepAlive":  &pb.LeaseKeepAliveRequest{ID: secretLease},
		"LeaseTimeToLive": &pb.LeaseTimeToLiveRequest{ID: secretLease, Keys: true},
		"LeaseLeases":     new(emptypb.Empty),
		"Hold":            presence.Hello{Lease: secretLease}.Message(),
		"Alarm":           &pb.AlarmRequest{Action: pb.AlarmRequest_ACTIVATE, Alarm: pb.AlarmType_NOSPACE},

		"Lock": &v3lockpb.LockRequest{Name: key}, "Unlock": &v3lockpb.UnlockRequest{Key: key},
		"Campaign": &v3electionpb.CampaignRequest{Name: key}, "Proclaim": &v3electionpb.ProclaimRequest{Leader: leader},
		"Leader": &v3electionpb.LeaderRequest{Name: key}, "Observe": &v3electionpb.LeaderRequest{Name: key},
		"Resign": &v3electionpb.ResignRequest{Leader: leader}, "Dispatch": wrapperspb.Bytes([]byte(secretKey + "/")),
		"Append":  &musterpb.AppendRequest{Prefix: []byte(secretKey + "/"), Values: [][]byte{key}},
		"Resolve": &musterpb.ResolveRequest{Prefix: []byte(secretKey + "/"), Count: 1, Digest: make([]byte, 32)},
	}
}

// checkMethods calls every method of the access table. A member serves no others.
func (x *RoleMatrix) checkMethods(t *testing.T) {
	for _, m := range access.Methods() {
		if m.Access == access.Public || slices.Contains(openMethods, m.Name) {
			continue
		}
		request, isForAuditors := auditorMethods()[m.Name]
		if !isForAuditors {
			request = refusedMethods()[m.Name]
		}
		if request == nil && !IsPrivileged(m) {
			t.Errorf("add %s/%s to refusedMethods or to openMethods", m.Service, m.Name)
			continue
		} else if request == nil {
			request = new(emptypb.Empty)
		}

		for _, role := range []string{"operator", "auditor"} {
			reply, err := rawReply(t, x.clients[role], m, request)
			x.requireNoSecret(t, m.Name, reply)
			isRefused := strings.Contains(reply+status.Convert(err).Message(), "permission denied")
			isMissing := x.Binary != Muster && status.Code(err) == codes.Unimplemented
			if role == "auditor" && isForAuditors {
				if err != nil {
					t.Errorf("%s as %s: %v", m.Name, role, err)
				}
			} else if !isRefused && !isMissing {
				t.Errorf("%s as %s: got %q and %v, want a refusal", m.Name, role, reply, err)
			}
		}
	}
}

// rawReply returns the encoding of a method's first reply.
func rawReply(t *testing.T, conn grpc.ClientConnInterface, m access.Method, request proto.Message) (string, error) {
	shape := &grpc.StreamDesc{ServerStreams: true, ClientStreams: true}
	stream := Must[grpc.ClientStream](t)(conn.NewStream(Within(t, WaitTimeout), shape, "/"+m.Service+"/"+m.Name))
	err := stream.SendMsg(request)
	if m.Shape != access.BidiStream {
		err = errors.Join(err, stream.CloseSend())
	}
	if err != nil && !errors.Is(err, io.EOF) {
		return "", err
	}
	var reply emptypb.Empty
	err = stream.RecvMsg(&reply)
	return string(reply.ProtoReflect().GetUnknown()), err
}

// extraRoutes lists the routes that refuse a reader of the registry, but serve a role.
var extraRoutes = map[string][]string{
	"operator": {
		"PUT /v1/nodes/big/override", "DELETE /v1/nodes/big/override", "DELETE /v1/services/big/vanished",
		"PUT /v1/services/big/instances/big/override", "DELETE /v1/services/big/instances/big/override",
		"PUT /v1/services/big/instances/big/drain",
	},
	"auditor": {
		"GET /v1/inspect/holders", "GET /v1/inspect/may", "GET /v2/auth/users", "GET /v2/auth/roles",
		"POST /v3/auth/user/list", "POST /v3/auth/user/get", "POST /v3/auth/role/list", "POST /v3/auth/role/get",
	},
}

// routeInputs holds the query or the body that a route needs to get as far as its check of access. A
// route gets the first that matches a part of its name.
var routeInputs = []struct{ part, query, body string }{
	{"/inspect/may", "user=bob&action=admin", ""},
	{"/inspect/history", "key=big", ""},
	{"/inspect/config", "key=big", ""},
	{"/inspect/explain/", "name=big", ""},
	{"/inspect/hosts", "", ""},
	{"/inspect/queues", "", ""},
	{"/inspect/host", "name=big", ""},
	{"/inspect/queue", "name=big", ""},
	{"/inspect/items", "queue=big", ""},
	{"/inspect/messages", "topic=big", ""},
	{"/inspect/service", "name=big", ""},
	{"/inspect/dns", "service=big", ""},
	{"/inspect/login", "", `{"name": "bob", "password": "secret"}`},
	{"/v3/auth/authenticate", "", `{"name": "bob", "password": "secret"}`},
	{"/console/login", "", `{"code": "unknown"}`},
	{"/console/export", "prefix=big/", ""},
	{"/console/import/preview", "prefix=big/", "[]"},
	{"/console/import", "prefix=big/&rev=1", "[]"},
	{"/console/undo/preview", "prefix=big/&to=1", ""},
	{"/console/undo", "prefix=big/&to=1&rev=1", ""},
	{"/v1/heard", "service=big&rev=1", ""},
	{"/v1/watch", "service=big", ""},
	{"/dead/retry", "", `{"all": true}`},
	{"/failure", "id=1-0&reason=x", ""},
	{"/skip", "seq=1", ""},
	{"/seek", "to=end", ""},
	{"/trim", "keep=1000000", ""},
	{"PUT /v1/topics/", "id=1-0", ""},
	{"/v1/leases/", "", ""},
	{"/renew", "lease=7", ""},
	{"/items/big/cancel", "", ""},
	{"/items/big/expedite", "", ""},
	{"/items/big/", "lease=7", ""},
	{"PUT /v1/elections/", "lease=7", ""},
	{"DELETE /v1/elections/", "lease=7", ""},
	{"DELETE /v1/locks/", "lease=7", ""},
	{"DELETE /v1/semaphores/", "lease=7", ""},
	{"/v3/lease/grant", "", `{"TTL": 60}`},
	{"/override", "", `{"state": "drain"}`},
	{"/instances/big/health", "", `{"status": "CRITICAL"}`},
	{"/instances/big/drain", "", ""},
	{"PUT /v1/services/big/instances/", "", `{"endpoints": [{"addr": "127.0.0.1", "port": 2}]}`},
	{"/v3/auth/user/", "", `{"name": "bob"}`},
	{"/v3/auth/role/", "", `{"role": "shop"}`},
	{"/v3/kv/", "", `{"key": "Ymln"}`},
	{"/v3/watch", "", `{"create_request": {"key": "Ymln"}}`},
	{"/v3/lease/", "", `{"ID": 7}`},
	{"POST /v3", "", "{}"},
}

// checkRoutes requests every route that the member has mounted.
func (x *RoleMatrix) checkRoutes(t *testing.T) {
	baseline := x.proxyAs(t, "metrics")
	routes := append(ServedRoutes(t, x.Members[0], HTTPUser{URL: "http://" + baseline}),
		"GET /v2/keys/big", "PUT /v2/keys/big", "DELETE /v2/keys/big", "DELETE /v2/auth/enable",
		"GET /v2/auth/users", "GET /v2/auth/roles", "DELETE /v2/auth/users/bob", "DELETE /v2/auth/roles/shop")
	for role, extra := range extraRoutes {
		addr := x.proxyAs(t, role)
		for _, route := range routes {
			base, _ := tryRoute(t, baseline, route)
			got, answer := tryRoute(t, addr, route)
			x.requireNoSecret(t, route, answer)
			if isRefusal(base) && !isRefusal(got) != slices.Contains(extra, route) {
				t.Errorf("%s as %s: got %d %.200s", route, role, got, answer)
			}
			if got == http.StatusBadRequest {
				t.Errorf("%s as %s: %s: add a valid request to routeInputs", route, role, answer)
			}
		}
	}

	var me struct{ Root, Auditor bool }
	err := json.Unmarshal([]byte(MustRequest(t, "", "GET", x.proxyAs(t, "auditor")+"/v1/inspect/whoami", "")), &me)
	if err != nil || me.Root || !me.Auditor {
		t.Errorf("an auditor's whoami is %+v (%v)", me, err)
	}
}

func isRefusal(code int) bool { return code == http.StatusUnauthorized || code == http.StatusForbidden }

// tryRoute returns the status and the body of a response, or only the first part of a stream.
func tryRoute(t *testing.T, addr, route string) (code int, answer string) {
	method, target, _ := strings.Cut(route, " ")
	target, body := strings.Replace(target, "/leases/big", "/leases/7", 1), ""
	for _, in := range routeInputs {
		if strings.Contains(route, in.part) {
			target, body = target+"?"+in.query, in.body
			break
		}
	}
	q := Must[*http.Request](t)(
		http.NewRequestWithContext(Within(t, WaitTimeout), method, "http://"+addr+target, strings.NewReader(body)))
	r := Must[*http.Response](t)(http.DefaultClient.Do(q))
	defer r.Body.Close()
	if !strings.HasSuffix(route, "/watch") {
		return r.StatusCode, string(Must[[]byte](t)(io.ReadAll(r.Body)))
	}
	first := make([]byte, 4096)
	n, _ := r.Body.Read(first)
	return r.StatusCode, string(first[:n])
}
