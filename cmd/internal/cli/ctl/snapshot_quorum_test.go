package ctl

import (
	"context"
	"errors"
	"io"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"

	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/internal/testutil/slot"
	"github.com/musterhq/muster/sdk/mustertest"
)

// saveAsMuster runs 'muster ctl snapshot save', whereas runAgainst runs etcdctl.
func saveAsMuster(t *testing.T, endpoint string, args ...string) (errOut string, _ error) {
	var stderr strings.Builder
	cmd := Command()
	cmd.SetArgs(append([]string{"--endpoints", endpoint, "snapshot", "save"}, args...))
	cmd.SetOut(io.Discard)
	cmd.SetErr(&stderr)
	err := cmd.ExecuteContext(t.Context())
	return stderr.String(), err
}

// olderFile returns the name of a file that a failed command must leave alone, and checks that.
func olderFile(t *testing.T) string {
	t.Helper()
	file := filepath.Join(t.TempDir(), "daily.db")
	must.Do(t, os.WriteFile(file, []byte("good"), 0o600))
	t.Cleanup(func() {
		names := must.Get(filepath.Glob(file + "*"))
		if len(names) != 1 || string(must.Get(os.ReadFile(file))) != "good" {
			t.Errorf("the earlier snapshot was touched, and the directory has %v", names)
		}
	})
	return file
}

func TestSnapshotWithoutAQuorumNeedsTheFlagThatTheErrorNames(t *testing.T) {
	slot.Parallel(t)
	cluster := mustertest.Start(t, 2)
	endpoint, rescued := cluster.Endpoints()[0], filepath.Join(t.TempDir(), "rescued.db")
	if code, _, errOut := runAgainst(t, endpoint, "put", "order", "acknowledged"); code != 0 {
		t.Fatal(errOut)
	}
	cluster.Kill(1) // the other member has caught up, and may still lead

	errOut, err := saveAsMuster(t, endpoint, "--command-timeout=2s", olderFile(t))
	flag := regexp.MustCompile(`--[a-z-]+`).FindString(errOut)
	if err == nil || flag == "" {
		t.Fatalf("got %v, errors %q", err, errOut)
	}
	if errOut, err := saveAsMuster(t, endpoint, flag, rescued); err != nil {
		t.Fatal(errOut)
	}
	if !strings.Contains(string(must.Get(os.ReadFile(rescued))), "acknowledged") {
		t.Error("the rescued data lacks the key")
	}

	if code, _, errOut := runAgainst(t, endpoint, "snapshot", "save", rescued); code != 0 {
		t.Errorf("etcdctl needs no quorum, but got %q", errOut)
	}
}

func TestSnapshotWithoutAQuorumSaysThatAPasswordCannotRescue(t *testing.T) {
	// This test is serial, because the member must notice the lost quorum before the login times out.
	cluster := mustertest.Start(t, 2)
	endpoint := cluster.Endpoints()[0]
	for _, command := range []string{"user add root:secret", "user grant-role root root", "auth enable"} {
		if code, _, errOut := runAgainst(t, endpoint, strings.Fields(command)...); code != 0 {
			t.Fatal(errOut)
		}
	}
	cluster.Kill(1)

	errOut, err := saveAsMuster(t, endpoint, "--user=root:secret", "--without-quorum", olderFile(t))
	if err == nil || !strings.Contains(errOut, adviceRescueLogin) {
		t.Errorf("got %v, errors %q", err, errOut)
	}
}

// A splitProxy sends reads to one member, and requests for snapshots to another.
type splitProxy struct {
	pb.UnimplementedKVServer
	pb.UnimplementedMaintenanceServer
	reads, snapshots grpc.ClientConnInterface
}

func (p splitProxy) Range(ctx context.Context, r *pb.RangeRequest) (*pb.RangeResponse, error) {
	return pb.NewKVClient(p.reads).Range(ctx, r)
}

func (p splitProxy) Snapshot(r *pb.SnapshotRequest, s grpc.ServerStreamingServer[pb.SnapshotResponse]) error {
	from, err := pb.NewMaintenanceClient(p.snapshots).Snapshot(s.Context(), r)
	for err == nil {
		var part *pb.SnapshotResponse
		if part, err = from.Recv(); err == nil {
			err = s.Send(part)
		}
	}
	if errors.Is(err, io.EOF) {
		return nil
	}
	return err
}

func TestSnapshotThroughAProxyMustReachTheConfirmedRevision(t *testing.T) {
	slot.Parallel(t)
	current, stale := mustertest.Start(t, 1), mustertest.Start(t, 1)
	proxy, server := splitProxy{reads: current.Client().Conn(), snapshots: stale.Client().Conn()}, grpc.NewServer()
	pb.RegisterKVServer(server, proxy)
	pb.RegisterMaintenanceServer(server, proxy)
	l := must.Get(net.Listen("tcp", "127.0.0.1:0"))
	go server.Serve(l)
	defer server.Stop()

	// The last change is compacted away, so that no key has the store's revision.
	write := func(c *mustertest.Cluster) {
		for _, command := range []string{"put k v", "del k", "compaction 3 --physical"} {
			if code, _, errOut := runAgainst(t, c.Endpoints()[0], strings.Fields(command)...); code != 0 {
				t.Fatal(errOut)
			}
		}
	}
	write(current)
	errOut, err := saveAsMuster(t, l.Addr().String(), "--command-timeout=2s", olderFile(t))
	if err == nil || !strings.Contains(errOut, "it has revision 1, but the cluster has 3") {
		t.Errorf("got %v, errors %q", err, errOut)
	}

	write(stale)
	if errOut, err := saveAsMuster(t, l.Addr().String(), t.TempDir()+"/new.db"); err != nil {
		t.Error(errOut)
	}
}
