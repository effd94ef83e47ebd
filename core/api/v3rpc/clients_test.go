package v3rpc

import (
	"errors"
	"net/http"
	"net/http/httptest"
	"strconv"
	"testing"
	"testing/synctest"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/watch"
	"github.com/musterhq/muster/internal/limit/budget"
	"github.com/musterhq/muster/internal/protocol/relayed"
)

// serveWithoutMemory serves a member that has room only for clients with few streams.
func serveWithoutMemory(t *testing.T) *authFixture {
	n, b := newFakeNode(t, machine.Config{}), budget.New(testBudget)
	b.LimitMemory(256<<20, func() int64 { return 197 << 20 })
	own, s := serve(t, n, func(cfg *Config) { cfg.Budget = b })
	return &authFixture{t, own, pb.NewAuthClient(own), pb.NewKVClient(own), n, s}
}

func TestAFullMemberRefusesOnlyTheClientThatHoldsTheMost(t *testing.T) {
	for _, who := range []string{"anonymous", "root", "relayed"} {
		t.Run(who, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				a := serveWithoutMemory(t)
				heavy := t.Context()
				light := metadata.AppendToOutgoingContext(heavy, relayed.Key, relayed.Describe("b", "job"))
				switch who {
				case "root":
					a.addUsers()
					heavy, light = a.as("root"), a.as("light")
				case "relayed":
					heavy = metadata.AppendToOutgoingContext(heavy, relayed.Key, relayed.Describe("a", "leak"))
				}
				conn := a.dialAsClient()
				if n, reason := watchUntilRefused(heavy, t, conn); n < 10 || reason != watch.ErrNoRoom.Error() {
					t.Errorf("after %d watches the reason is %q", n, reason)
				}
				if n, err := watchers(light, conn, 10); n != 10 {
					t.Errorf("another client has %d watchers: %v", n, err)
				}
				renewals, err := pb.NewLeaseClient(conn).LeaseKeepAlive(heavy)
				if err != nil {
					t.Fatal(err)
				}
				_ = renewals.Send(&pb.LeaseKeepAliveRequest{ID: 1}) // Recv reports the error
				if _, err := renewals.Recv(); err != nil {
					t.Errorf("a renewal beside the watches: %v", err)
				}
			})
		})
	}
}

func TestAFullMemberRefusesLongPollsButNotTheirClientsOtherRequests(t *testing.T) {
	s := serveWithoutMemory(t).server
	hold := func(target string) error {
		q := httptest.NewRequestWithContext(t.Context(), http.MethodGet, target, nil)
		release, err := s.HoldRequest(q, "/v2/keys")
		if err == nil {
			t.Cleanup(release)
		}
		return err
	}
	var err error
	for range 100 {
		err = hold("/v2/keys/a?wait=true")
	}
	// The JSON gateway derives its HTTP status from the code.
	if !errors.Is(err, watch.ErrNoRoom) || status.Code(err) != codes.ResourceExhausted {
		t.Errorf("the last long poll: %v with code %v, want a refusal", err, status.Code(err))
	}
	if err := hold("/v2/keys/a"); err != nil {
		t.Errorf("a read beside the long polls: %v", err)
	}
}

func TestAMemberFullOfSmallProgramsServesHealthChecksAndRenewals(t *testing.T) {
	s := serveWithoutMemory(t).server
	hold := func(program, path string) error {
		q := httptest.NewRequestWithContext(t.Context(), http.MethodGet, path, nil)
		q.Header.Set("User-Agent", program)
		release, err := s.HoldRequest(q, path)
		if err == nil {
			t.Cleanup(release)
		}
		return err
	}
	for n := 0; hold(strconv.Itoa(n), "/v3/watch") == nil; n++ {
		if n > 10_000 {
			t.Fatal("no program was refused")
		}
	}
	for _, path := range []string{
		"/health", "/livez", "/readyz/data_corruption", "/metrics", "/version", "/v3/lease/keepalive",
		"/v1/inspect/problems", "/v1/inspect/overview", "/v1/inspect/whoami", "/v1/inspect/top",
	} {
		if err := hold("probe", path); err != nil {
			t.Errorf("%s: %v", path, err)
		}
	}
}

func TestNoLongLivedRequestTakesTheMemoryOfHealthChecks(t *testing.T) {
	s := serveWithoutMemory(t).server
	hold := func(program, target string) error {
		q := httptest.NewRequestWithContext(t.Context(), http.MethodGet, target, nil)
		q.Header.Set("User-Agent", program)
		release, err := s.HoldRequest(q, q.URL.Path)
		if err == nil {
			t.Cleanup(release)
		}
		return err
	}
	fill := func(target string) error {
		for n := range 10_000 {
			if err := hold(strconv.Itoa(n), target); err != nil {
				return err
			}
		}
		t.Fatalf("%s: no program was refused", target)
		return nil
	}
	for _, target := range []string{"/v3/watch", "/v3/lease/keepalive", "/v1/inspect/overview?wait=1m"} {
		if err := fill(target); !errors.Is(err, watch.ErrNoRoom) {
			t.Errorf("%s: got %v, want %v", target, err, watch.ErrNoRoom)
		}
	}
	for _, path := range []string{"/health", "/livez", "/readyz", "/metrics", "/version", "/v1/inspect/problems"} {
		if err := hold("probe", path); err != nil {
			t.Errorf("%s: %v", path, err)
		}
	}
	if err := fill("/livez"); errors.Is(err, watch.ErrNoRoom) {
		t.Errorf("a refused health check is told about watches: %v", err)
	}
}
