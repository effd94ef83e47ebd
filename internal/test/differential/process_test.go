package differential

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/internal/base/freeport"
	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/program"
)

// requestTimeout limits each request to a server.
const requestTimeout = 30 * time.Second

// A server represents a single member or a cluster, together with what the test's client knows
// about its state. Requests go to the members in round-robin order.
type server struct {
	name    string
	members []*member
	next    int              // index of the member that receives the next request
	conn    *grpc.ClientConn // connection to the current member

	rev, compactRev int64 // as of the last response
	compacting      bool  // the last compaction may still be running
	ids             map[uint64]uint64
	leases          map[int64]int     // maps each server-assigned lease ID to its order of creation
	chosen          []int64           // server-assigned lease IDs of the current program
	model           *model            // checks the responses; may be nil
	tokens          map[string]string // tokens of authenticated users
	unlike          int64             // the two servers' hashes may differ up to this revision
	// fromKey holds the revisions of the transactions that made an open-ended delete, which removes
	// all keys from a given key onward. Only revisions since the last compaction are kept.
	fromKey []int64
}

// A member is one server process.
type member struct {
	cluster.Member
	daemon  *cluster.Daemon
	conn    *grpc.ClientConn
	release []func() // functions that release the member's ports
}

func newMember(m cluster.Member) *member {
	d := cluster.NewDaemon(m.Name)
	d.Output = program.NewLimitedOutput(64 << 10)
	return &member{Member: m, daemon: d}
}

// startServer starts a cluster with a command that accepts etcd's flags, and waits until it serves.
func startServer(ctx context.Context, name string, command []string, home string, members int) (_ *server, err error) {
	s := &server{name: name, rev: 1, compactRev: -1, unlike: -2, ids: map[uint64]uint64{}, leases: map[int64]int{}, tokens: map[string]string{}}
	defer func() {
		if err != nil {
			err = errors.Join(err, s.stop())
		}
	}()
	var initial []cluster.Member
	for i := range members {
		m := newMember(cluster.Member{Name: fmt.Sprintf("m%d", i)})
		if m.Dir, err = os.MkdirTemp(home, name+"-"); err != nil {
			return nil, err
		}
		s.members = append(s.members, m)
		for _, addr := range []*string{&m.Client, &m.Peer} {
			var release func()
			if *addr, release, err = freeport.Reserve(cluster.Loopback); err != nil {
				return nil, err
			}
			m.release = append(m.release, release)
		}
		initial = append(initial, m.Member)
	}
	for _, m := range s.members {
		if err := m.start(command, initial...); err != nil {
			return nil, err
		}
	}
	for _, m := range s.members {
		if err := m.await(ctx); err != nil {
			return nil, fmt.Errorf("%s: %w", name, err)
		}
	}
	s.conn = s.members[0].conn
	if err := s.settle(ctx); err != nil {
		return nil, err
	}
	list, err := pb.NewClusterClient(s.conn).MemberList(ctx, &pb.MemberListRequest{Linearizable: true})
	if err != nil {
		return nil, err
	}
	for _, m := range list.Members {
		s.ids[m.ID] = firstMember
	}
	return s, nil
}

// settle waits until a new cluster accepts every kind of request. A new cluster rejects some kinds
// until it has confirmed that all of its members support them.
func (s *server) settle(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	return cluster.Poll(ctx, requestTimeout, 5*time.Millisecond, func() error {
		_, err := pb.NewAuthClient(s.conn).RoleDelete(ctx, &pb.AuthRoleDeleteRequest{Role: "nobody"})
		if status.Code(err) == codes.FailedPrecondition && strings.HasSuffix(err.Error(), rpctypes.ErrorDesc(rpctypes.ErrGRPCRoleNotFound)) {
			return nil
		}
		return fmt.Errorf("%s does not accept role changes: %w", s.name, err)
	})
}

func (m *member) start(command []string, initial ...cluster.Member) (err error) {
	flags := []string{cluster.InitialCluster(initial...), "--unsafe-no-fsync", "--log-level=warn"}
	if err := m.daemon.Exec(slices.Concat(command, m.Flags(), flags)...); err != nil {
		return err
	}
	m.conn, err = grpc.NewClient("passthrough:///"+m.Client, grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithDefaultCallOptions(grpc.ForceCodecV2(newCodec()), grpc.MaxCallRecvMsgSize(1<<30), grpc.MaxCallSendMsgSize(1<<30)))
	return err
}

// await returns once the member answers linearizable reads.
func (m *member) await(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	err := cluster.PollWhileAlive(ctx, requestTimeout, 5*time.Millisecond, []*cluster.Daemon{m.daemon}, func() error {
		m.conn.ResetConnectBackoff()
		return m.barrier(ctx)
	})
	if err != nil {
		return fmt.Errorf("not serving: %w\n%s", err, m.logTail())
	}
	return nil
}

// barrier waits until the member has applied all acknowledged writes.
func (m *member) barrier(ctx context.Context) error {
	_, err := pb.NewKVClient(m.conn).Range(ctx, &pb.RangeRequest{Key: []byte("a")})
	return err
}

// nextMember directs requests to the next member.
func (s *server) nextMember(ctx context.Context) error {
	if len(s.members) == 1 {
		return nil
	}
	s.next = (s.next + 1) % len(s.members)
	s.conn = s.member().conn
	return s.member().barrier(ctx)
}

// member returns the member that currently receives requests.
func (s *server) member() *member { return s.members[s.next] }

// catchUp waits until m has applied all acknowledged writes. It returns immediately if m is the
// member that currently receives requests.
func (s *server) catchUp(ctx context.Context, m *member) error {
	if m == s.member() {
		return nil
	}
	return m.barrier(ctx)
}

// firstMember is the placeholder that transcripts use for the ID of the first member. The other
// members get the following numbers.
const firstMember = 1000

// running reports whether all processes are alive.
func (s *server) running() bool { return !s.endsWithin(0) }

// gone reports whether a process has exited. It waits briefly, because a process stops responding
// before it exits.
func (s *server) gone() bool { return s.endsWithin(3 * time.Second) }

func (s *server) endsWithin(d time.Duration) bool {
	deadline := time.Now().Add(d)
	return slices.ContainsFunc(s.members, func(m *member) bool { return m.daemon.ExitsWithin(time.Until(deadline)) })
}

// stop ends the server and removes its data.
func (s *server) stop() (err error) {
	for _, m := range s.members {
		if m.conn != nil {
			_ = m.conn.Close() // the error is irrelevant during shutdown
		}
		m.daemon.Kill()
		for _, release := range m.release {
			release()
		}
		err = errors.Join(err, os.RemoveAll(m.Dir))
	}
	return err
}

func (m *member) logTail() string { return program.Tail(m.daemon.Log()) }

// logTail returns the end of each member's log.
func (s *server) logTail() string {
	var tails []string
	for _, m := range s.members {
		tails = append(tails, m.logTail())
	}
	return strings.Join(tails, "\n")
}

// scratch returns a directory for the servers' data, on a memory file system if there is one.
func scratch(t *testing.T) string {
	t.Helper()
	if dir, err := os.MkdirTemp("/dev/shm", "muster-differential-"); err == nil { //nolint:usetesting // TempDir can't say where
		t.Cleanup(func() { os.RemoveAll(dir) })
		return dir
	}
	return t.TempDir()
}
