package source_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/core/archive"
	"github.com/musterhq/muster/core/archive/source"
	"github.com/musterhq/muster/core/checkpoint"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/mvcc"
	"github.com/musterhq/muster/core/node"
	"github.com/musterhq/muster/core/node/restore"
	"github.com/musterhq/muster/core/replica"
	"github.com/musterhq/muster/internal/limit/budget"
	"github.com/musterhq/muster/internal/protocol/musterpb"
	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/internal/testutil/must"
)

// A fixture is a member in a synctest bubble, and a connection with gRPC's default message limit.
type fixture struct {
	*membertest.Member
	t    *testing.T
	conn *grpc.ClientConn
}

func run(t *testing.T, test func(*testing.T, *fixture)) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f := &fixture{Member: membertest.Open(t), t: t}
		f.connect()
		test(t, f)
	})
}

func (f *fixture) connect(opts ...grpc.DialOption) {
	conn, err := grpc.NewClient("passthrough:///member", append(opts, grpc.WithContextDialer(f.Dial),
		grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithStaticStreamWindowSize(64<<10))...)
	must.Do(f.t, err)
	f.t.Cleanup(func() { _ = conn.Close() })
	f.conn = conn
}

// put writes a key without the API's limit on the size of a request.
func (f *fixture) put(key string, size int) {
	f.t.Helper()
	body, err := proto.Marshal(&pb.PutRequest{Key: []byte(key), Value: bytes.Repeat([]byte{key[0]}, size)})
	must.Do(f.t, err)
	res, err := f.Propose(f.t.Context(), machine.Put, body, "", 0)
	must.Do(f.t, errors.Join(err, res.Err))
}

func (f *fixture) follow(after archive.Anchor) *source.Stream {
	f.t.Helper()
	s, err := source.Follow(f.t.Context(), f.conn, after)
	must.Do(f.t, err)
	return s
}

// catchUp returns the entries of s up to the member's applied index, and the last batch.
func (f *fixture) catchUp(s *source.Stream) (entries []archive.Entry, b source.Batch) {
	f.t.Helper()
	for end := f.View().Index; len(entries) == 0 || entries[len(entries)-1].Index < end; {
		var err error
		b, err = s.Next()
		must.Do(f.t, err)
		entries = append(entries, b.Entries...)
	}
	return entries, b
}

// anchor writes a key and returns the anchor of its entry.
func (f *fixture) anchor() archive.Anchor {
	f.t.Helper()
	f.put("anchor", 1)
	s := f.follow(archive.Anchor{})
	defer s.Close()
	entries, _ := f.catchUp(s)
	return entries[0].Anchor()
}

func (f *fixture) restart() {
	f.Restart(f.t)
	f.connect()
}

// refuses checks that both methods refuse an anchor.
func (f *fixture) refuses(a archive.Anchor, reason error) {
	f.t.Helper()
	_, followErr := source.Follow(f.t.Context(), f.conn, a)
	var base bytes.Buffer
	_, baseErr := source.Base(f.t.Context(), f.conn, a, &base)
	for _, err := range []error{followErr, baseErr} {
		r, ok := errors.AsType[*source.Refusal](err)
		if v := f.View(); !ok || !errors.Is(err, reason) || r.Index != a.Index || r.Applied != v.Index || r.History != v.History || base.Len() > 0 {
			f.t.Errorf("anchor %d: got %v and %d bytes, want %q with the member's position", a.Index, err, base.Len(), reason)
		}
	}
}

type noHub struct{}

func (noHub) Notify(int64, []mvcc.Event) {}
func (noHub) Reset(int64)                {}

func TestBaseAndLogReproduceTheState(t *testing.T) {
	run(t, func(t *testing.T, f *fixture) {
		f.put("before", 300<<10)
		guard := f.anchor()
		s := f.follow(guard)
		var file bytes.Buffer
		info, err := source.Base(t.Context(), f.conn, guard, &file)
		must.Do(f.t, err)
		v := f.View()
		if want := (source.BaseInfo{Index: v.Index, Revision: v.KV.Rev(), MaxTime: v.MaxTime, Size: int64(file.Len()), History: v.History}); info != want {
			t.Errorf("got %+v, want %+v", info, want)
		}

		_, err = pb.NewLeaseClient(f.conn).LeaseGrant(t.Context(), &pb.LeaseGrantRequest{TTL: 5})
		must.Do(f.t, errors.Join(err, source.CreateRole(t.Context(), f.conn)))
		f.put("larger than a message", 5<<20)
		for i := range 300 {
			f.put(fmt.Sprint(i), 7*i)
		}
		<-time.After(10 * time.Second) // the lease expires
		entries, last := f.catchUp(s)

		r, err := checkpoint.NewReader(bytes.NewReader(file.Bytes()), info.Size)
		must.Do(f.t, err)
		m, err := machine.Restore(machine.Config{}, r)
		must.Do(f.t, err)
		if got := m.Publish(); got.Index != v.Index || got.Hash != v.Hash {
			t.Errorf("the base has hash %x at index %d, want %x at %d", got.Hash, got.Index, v.Hash, v.Index)
		}
		task := new(replica.ApplyTask)
		for _, e := range entries {
			task.Entries = append(task.Entries, &raftpb.Entry{Index: &e.Index, Term: &e.Term, Type: raftpb.EntryType(e.Type).Enum(), Data: e.Data})
		}
		_, _, err = (&node.Applier{Machine: m, Hub: noHub{}, Publish: func(*machine.View) {}}).Run(task)
		must.Do(f.t, err)
		got, want := m.Publish(), f.View()
		if got.Index != want.Index || got.Hash != want.Hash || got.Leases.Len() != 0 {
			t.Errorf("replay gives hash %x at index %d, want %x at %d", got.Hash, got.Index, want.Hash, want.Index)
		}
		if last.Applied != got.Index || last.Revision != got.KV.Rev() || last.MaxTime != got.MaxTime || last.History != got.History || !last.HasLeader {
			last.Entries = nil
			t.Errorf("the last batch %+v does not describe index %d", last, got.Index)
		}
	})
}

func TestStreamBatchesEntriesAndSendsHeartbeats(t *testing.T) {
	run(t, func(t *testing.T, f *fixture) {
		s := f.follow(f.anchor())
		began := time.Now()
		for range 10 {
			asked := time.Now()
			if b, err := s.Next(); err != nil || len(b.Entries) > 0 || b.Applied != f.View().Index || time.Since(asked) > time.Second {
				t.Fatalf("after %v: %+v, %v; want a heartbeat", time.Since(asked), b, err)
			}
		}
		if took := time.Since(began); took < 5*time.Second {
			t.Errorf("10 heartbeats within %v", took)
		}
		for range 50 {
			f.put("k", 10)
		}
		if b, err := s.Next(); err != nil || len(b.Entries) != 50 {
			t.Errorf("got %d entries, %v; want 50 in one batch", len(b.Entries), err)
		}
	})
}

func TestZeroAnchorStartsWithTheLastNonEmptyEntry(t *testing.T) {
	run(t, func(t *testing.T, f *fixture) {
		f.anchor()
		f.restart()
		entries, _ := f.catchUp(f.follow(archive.Anchor{}))
		for i, e := range entries {
			if (len(e.Data) > 0) != (i == 0) {
				t.Errorf("entry %d of the stream has %d bytes", i, len(e.Data))
			}
		}
	})
}

func TestAnchorMustBeInTheLog(t *testing.T) {
	run(t, func(t *testing.T, f *fixture) {
		backup := f.View()
		a := f.anchor()
		f.refuses(archive.Anchor{Index: a.Index + 1}, source.ErrBehind)
		f.refuses(archive.Anchor{Index: a.Index}, source.ErrDiverged)
		f.refuses(archive.Anchor{Index: 1}, source.ErrReleased)

		// A restored cluster has the same cluster ID, and reaches the same index with other entries.
		f.Replace(t, backup, restore.Options{})
		f.connect()
		for f.View().Index < a.Index {
			f.put("another key, because the fake clock may repeat the anchor's time", 1)
		}
		f.refuses(a, source.ErrDiverged)
	})
}

func TestAnchorSurvivesCleanRestarts(t *testing.T) {
	run(t, func(t *testing.T, f *fixture) {
		f.put("more than an eighth of a segment, so that a restart begins a new one", 400<<10)
		a := f.anchor()
		for range 5 {
			f.restart()
			if entries, _ := f.catchUp(f.follow(a)); entries[0].Index != a.Index+1 {
				t.Fatalf("the stream starts at %d, want %d", entries[0].Index, a.Index+1)
			}
		}
		for range 3 {
			f.put("k", 600<<10)
			f.restart()
		}
		f.refuses(a, source.ErrReleased)
	})
}

func TestStalledStreamCostsLittleAndIsEnded(t *testing.T) {
	for name, size := range map[string]int{"small entries": 1 << 10, "large entries": 1 << 20} {
		t.Run(name, func(t *testing.T) {
			run(t, func(t *testing.T, f *fixture) {
				s := f.follow(f.anchor())
				// The writes stop as soon as the stream is blocked, so its next message is a heartbeat.
				for written := 0; written < 92<<10; written += size {
					f.put("k", size)
				}
				<-time.After(2 * time.Second)
				if used := f.Budget.Stats().Used; used == 0 || used > 1<<20 {
					t.Errorf("the stream is charged %d bytes", used)
				}
				<-time.After(2 * budget.StallTime)
				if used := f.Budget.Stats().Used; used != 0 {
					t.Errorf("the stream is still charged %d bytes", used)
				}
				if err := drain(s); err == nil {
					t.Error("the stream is still open")
				}
			})
		})
	}
}

// drain reads s for up to 5 s and returns its error.
func drain(s *source.Stream) (err error) {
	for began := time.Now(); err == nil && time.Since(began) < 5*time.Second; {
		_, err = s.Next()
	}
	return err
}

// writerFunc is an io.Writer that calls a function and discards the data.
type writerFunc func()

func (w writerFunc) Write(p []byte) (int, error) { w(); return len(p), nil }

// alteredStream changes the responses that a client receives.
type alteredStream struct {
	grpc.ClientStream
	alter func(data []byte) error
}

func (s alteredStream) RecvMsg(m any) error {
	if err := s.ClientStream.RecvMsg(m); err != nil {
		return err
	}
	return s.alter(m.(*musterpb.BackupResponse).GetData())
}

func alterResponses(alter func([]byte) error) grpc.DialOption {
	return grpc.WithStreamInterceptor(func(ctx context.Context, desc *grpc.StreamDesc, cc *grpc.ClientConn, method string, open grpc.Streamer, opts ...grpc.CallOption) (grpc.ClientStream, error) {
		s, err := open(ctx, desc, cc, method, opts...)
		return alteredStream{s, alter}, err
	})
}

func TestBaseReportsFaultyResponses(t *testing.T) {
	run(t, func(t *testing.T, f *fixture) {
		for want, alter := range map[string]func([]byte) error{
			"does not match its digest": func(b []byte) error {
				if len(b) > 1000 {
					b[500]++
				}
				return nil
			},
			"ended the stream":            func([]byte) error { return io.EOF },
			source.ErrUnsupported.Error(): func([]byte) error { return status.Error(codes.Unimplemented, "unknown service") },
		} {
			f.connect(alterResponses(alter))
			if _, err := source.Base(t.Context(), f.conn, archive.Anchor{}, io.Discard); err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("got %v, want %q", err, want)
			}
		}
	})
}

func TestDigestOfTheWrongLengthIsRejected(t *testing.T) {
	run(t, func(t *testing.T, f *fixture) {
		s, err := musterpb.NewBackupClient(f.conn).Log(t.Context(), &musterpb.BackupRequest{Index: 1, Digest: []byte("x")})
		if err == nil {
			_, err = s.Recv()
		}
		if status.Code(err) != codes.InvalidArgument {
			t.Errorf("got %v, want InvalidArgument", err)
		}
	})
}
