package balance

import (
	"context"
	"errors"
	"net/url"
	"testing"
	"testing/synctest"
	"time"

	"go.etcd.io/etcd/api/v3/authpb"
	"google.golang.org/grpc/resolver"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/internal/testutil/partialtest"
	"github.com/musterhq/muster/sdk"
)

func TestMissingPermissionIsReportedUntilItIsGranted(t *testing.T) {
	for _, scope := range []catalog.Scope{catalog.FollowAll, catalog.FollowUsed} {
		synctest.Test(t, func(t *testing.T) {
			c := partialtest.Start(t)
			c.Write("inst web/a 10.0.0.1:80/http")
			root := c.Member.EnableAuth(t, "app")
			b := openBalancer(t, Config{Client: c.Member.Login(t, "app"), Follow: scope})
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			if _, err := reach(ctx, b, "http://web.svc"); !errors.Is(err, sdk.ErrPermissionDenied) || ctx.Err() != nil {
				t.Fatalf("%v: HTTP got %v, want ErrPermissionDenied at once", scope, err)
			}
			conn := recordingConn{told: make(chan any, 16)}
			r, err := resolverBuilder{b}.Build(resolver.Target{URL: url.URL{Path: "/web"}}, conn, resolver.BuildOptions{})
			if err != nil {
				t.Fatal(err)
			}
			defer r.Close()
			if err, _ := (<-conn.told).(error); !errors.Is(err, sdk.ErrPermissionDenied) {
				t.Errorf("%v: gRPC got %v, want ErrPermissionDenied", scope, err)
			}

			membertest.Grant(t, root, "app", authpb.Permission_READ, registry.Prefix)
			if got := <-conn.told; got != "10.0.0.1:80" {
				t.Errorf("%v: after the grant, gRPC got %v", scope, got)
			}
			if got, err := reach(t.Context(), b, "http://web.svc"); got != "10.0.0.1:80" {
				t.Errorf("%v: after the grant, HTTP got %q, %v", scope, got, err)
			}

			anonymous := openBalancer(t, Config{Client: c.Client(), Follow: scope})
			ctx, cancel = context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			if _, err := reach(ctx, anonymous, "http://web.svc"); !errors.Is(err, sdk.ErrUnauthenticated) {
				t.Errorf("%v: without a login, got %v, want ErrUnauthenticated", scope, err)
			}
		})
	}
}
