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

	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/program"
)

// patience bounds every single thing a server is asked for.
const patience = 30 * time.Second

// server is what answers requests, and what a client knows of it: one member, or a
// cluster of which each request goes to the next one.
type server struct {
	name    string
	members []*member
	next    int              // of members
	conn    *grpc.ClientConn // to the one whose turn it is

	rev, compactRev int64 // as of the last answer
	compacting      bool  // since the last compaction nothing has waited for it
	ids             map[uint64]uint64
	leases          map[int64]int     // ids that the server chose, numbered
	chosen          []int64           // those of the program under way
	model           *model            // judges its answers, if there is one
	tokens          map[string]string // of who has logged in
	unlike          int64             // up to this revision, hashes may differ
	fromKey         []int64           // revisions of txns that deleted "from key on" since the last compaction
}

// member is one process.
type member struct {
	cluster.Member
	process *program.Process
	conn    *grpc.ClientConn
	release []func() // releases the ports
}

// startServer starts members of a program that takes etcd's flags and waits until they serve.
func startServer(ctx context.Context, name string, command []string, home string, members int) (_ *server, err error) {
	s := &server{name: name, rev: 1, compactRev: -1, unlike: -2, ids: map[uint64]uint64{}, leases: map[int64]int{}, tokens: map[string]string{}}
	defer func() {
		if err != nil {
			err = errors.Join(err, s.stop())
		}
	}()
	var initial []cluster.Member
	for i := range members {
		m := &member{Member: cluster.Member{Name: fmt.Sprintf("m%d", i)}}
		if m.Dir, err = os.MkdirTemp(home, name+"-"); err != nil {
			return nil, err
		}
		s.members = append(s.members, m)
		for _, addr := range []*string{&m.Client, &m.Peer} {
			var release func()
			if *addr, release, err = cluster.Reserve(cluster.Loopback); err != nil {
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

// settle waits until a cluster that was just founded takes every command: its members first find out that all
// of them know it.
func (s *server) settle(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	return cluster.Poll(ctx, patience, 5*time.Millisecond, func() error {
		_, err := pb.NewAuthClient(s.conn).RoleDelete(ctx, &pb.AuthRoleDeleteRequest{Role: "nobody"})
		if status.Code(err) == codes.FailedPrecondition && strings.HasSuffix(err.Error(), rpctypes.ErrorDesc(rpctypes.ErrGRPCRoleNotFound)) {
			return nil
		}
		return fmt.Errorf("%s does not accept role changes: %w", s.name, err)
	})
}

func (m *member) start(command []string, initial ...cluster.Member) (err error) {
	args := slices.Concat(command[1:], m.Flags(), []string{cluster.InitialCluster(initial...), "--unsafe-no-fsync", "--log-level=warn"})
	if m.process, err = program.Start(program.NewLimitedOutput(64<<10), "", nil, command[0], args...); err != nil {
		return err
	}
	m.conn, err = grpc.NewClient("passthrough:///"+m.Client, grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithDefaultCallOptions(grpc.ForceCodecV2(newCodec()), grpc.MaxCallRecvMsgSize(1<<30), grpc.MaxCallSendMsgSize(1<<30)))
	return err
}

// await returns once the member answers linearizable reads.
func (m *member) await(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	err := cluster.Poll(ctx, patience, 5*time.Millisecond, func() error {
		if m.process.Ended() {
			cancel()
			return fmt.Errorf("exited: %v", m.process.Cmd.ProcessState)
		}
		m.conn.ResetConnectBackoff()
		return m.barrier(ctx)
	})
	if err != nil {
		return fmt.Errorf("not serving: %w\n%s", err, m.logTail())
	}
	return nil
}

// barrier returns once the member has applied what was acknowledged by any.
func (m *member) barrier(ctx context.Context) error {
	_, err := pb.NewKVClient(m.conn).Range(ctx, &pb.RangeRequest{Key: []byte("a")})
	return err
}

// turn has the next member answer.
func (s *server) turn(ctx context.Context) error {
	if len(s.members) == 1 {
		return nil
	}
	s.next = (s.next + 1) % len(s.members)
	s.conn = s.member().conn
	return s.member().barrier(ctx)
}

// member is the one whose turn it is.
func (s *server) member() *member { return s.members[s.next] }

// catchUp sees to it that a member whose turn it is not has applied what others have acknowledged.
func (s *server) catchUp(ctx context.Context, m *member) error {
	if m == s.member() {
		return nil
	}
	return m.barrier(ctx)
}

// firstMember is what the server's own member id is taken for; those of others count on from there.
const firstMember = 1000

// running tells whether all processes still live.
func (s *server) running() bool { return !s.endsWithin(0) }

// gone tells whether a process has ended, once it doesn't answer any more: it
// may take a moment over that.
func (s *server) gone() bool { return s.endsWithin(3 * time.Second) }

func (s *server) endsWithin(d time.Duration) bool {
	deadline := time.Now().Add(d)
	return slices.ContainsFunc(s.members, func(m *member) bool { return m.process.ExitsWithin(time.Until(deadline)) })
}

// stop ends the server and removes its data.
func (s *server) stop() (err error) {
	for _, m := range s.members {
		if m.conn != nil {
			_ = m.conn.Close() // there is nobody to tell
		}
		if m.process != nil {
			m.process.Kill()
		}
		for _, release := range m.release {
			release()
		}
		err = errors.Join(err, os.RemoveAll(m.Dir))
	}
	return err
}

func (m *member) logTail() string { return program.Tail(m.process.Log()) }

// logTail is what the members said last.
func (s *server) logTail() string {
	var tails []string
	for _, m := range s.members {
		tails = append(tails, m.logTail())
	}
	return strings.Join(tails, "\n")
}

// scratch is a folder for the servers' data, in memory where there is such a place.
func scratch(t *testing.T) string {
	t.Helper()
	if dir, err := os.MkdirTemp("/dev/shm", "muster-differential-"); err == nil { //nolint:usetesting // TempDir can't say where
		t.Cleanup(func() { os.RemoveAll(dir) })
		return dir
	}
	return t.TempDir()
}
