package harness

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"maps"
	"regexp"
	"slices"
	"strings"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/prototext"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
	"google.golang.org/protobuf/types/known/emptypb"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/internal/protocol/follow"
)

// ServedRoutes returns "METHOD path" for each pattern of the member's router. It adds the more
// specific routes listed in the OpenAPI document and in the gateway's service definitions.
func ServedRoutes(t *testing.T, m *Member, user HTTPUser) []string {
	routes := map[string]bool{}
	add := func(method, path string) {
		path = regexp.MustCompile(`\{[^}]*\}`).ReplaceAllString(strings.TrimSuffix(path, "{$}"), "big")
		routes[strings.ToUpper(method)+" "+path] = true
	}
	logged := regexp.MustCompile(`mounted HTTP routes.*patterns"?[:=]"([^"]*)"`).FindStringSubmatch(m.Log())
	if logged == nil {
		t.Fatal("the member has not logged its routes")
	}
	for pattern := range strings.SplitSeq(logged[1], ",") {
		if method, path, ok := strings.Cut(pattern, " "); ok {
			add(method, path)
		} else {
			add("GET", pattern)
			add("POST", pattern)
		}
	}
	var document struct{ Paths map[string]map[string]any }
	if err := json.Unmarshal([]byte(user.Must(t, "GET /v1/openapi.json", "")), &document); err != nil {
		t.Fatal(err)
	}
	for path, operations := range document.Paths {
		for method := range operations {
			add(method, path)
		}
	}
	protoregistry.GlobalFiles.RangeFiles(func(file protoreflect.FileDescriptor) bool {
		for i := range file.Services().Len() {
			methods := file.Services().Get(i).Methods()
			for j := range methods.Len() {
				for _, path := range regexp.MustCompile(`/v3/[a-z/]+`).FindAllString(prototext.Format(methods.Get(j).Options()), -1) {
					add("POST", path)
				}
			}
		}
		return true
	})
	for _, required := range []string{"GET /v1/inspect/leases", "POST /v1/queues/big/claim", "POST /v3/kv/put"} {
		if !routes[required] {
			t.Fatalf("route %s is missing: the format of a route listing has changed", required)
		}
	}
	return slices.Sorted(maps.Keys(routes))
}

// RequireDenied reports an error unless the call fails with PermissionDenied.
func RequireDenied(t *testing.T, conn grpc.ClientConnInterface, method string, request proto.Message) {
	t.Helper()
	if err := FirstReply(Within(t, WaitTimeout), conn, method, request); status.Code(err) != codes.PermissionDenied {
		t.Errorf("%s %v: got %v, want a refusal", method, request, err)
	}
}

// IsPrivileged reports whether a method is only for administrators, backups or auditors.
func IsPrivileged(m access.Method) bool {
	return m.Access == access.Admin || m.Access == access.Backup || m.Access == access.Audit
}

// FirstReply calls a method of any shape with one request, and returns the error of its first reply.
func FirstReply(ctx context.Context, conn grpc.ClientConnInterface, method string, request any) error {
	stream, err := conn.NewStream(ctx, &grpc.StreamDesc{ServerStreams: true, ClientStreams: true}, "/"+method)
	if err != nil {
		return err
	}
	if err := errors.Join(stream.SendMsg(request), stream.CloseSend()); err != nil && !errors.Is(err, io.EOF) {
		return err
	}
	return stream.RecvMsg(new(emptypb.Empty))
}

// LoggedRoutes returns "METHOD path" for each route pattern in the agent's log line with the given
// message.
func LoggedRoutes(t *testing.T, agent *Process, message string) (routes []string) {
	logged := regexp.MustCompile(message + `.*patterns="([^"]*)"`).FindStringSubmatch(agent.Log())
	if logged == nil {
		t.Fatalf("the agent has not logged %q", message)
	}
	for pattern := range strings.SplitSeq(regexp.MustCompile(`\{[^}]*\}`).ReplaceAllString(logged[1], "big"), ",") {
		if strings.Contains(pattern, " ") {
			routes = append(routes, pattern)
		} else {
			routes = append(routes, "GET "+pattern, "POST "+pattern)
		}
	}
	return routes
}

// FollowRequest returns a request that subscribes to a service.
func FollowRequest(ns, name string) proto.Message {
	r := follow.Request{Subscribe: []follow.Subscription{{Topic: follow.Topic{Kind: follow.ServiceTopic, NS: ns, Name: name}}}}
	return wrapperspb.Bytes(r.Encode()[0])
}
