package replay

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/core/archive"
	"github.com/musterhq/muster/core/archive/replay/replaytest"
	"github.com/musterhq/muster/core/archive/vault"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/membership"
	"github.com/musterhq/muster/internal/base/moment"
	"github.com/musterhq/muster/internal/files/agefile"
	"github.com/musterhq/muster/internal/files/blob"
)

var (
	put     = replaytest.Put
	command = replaytest.Command
	newest  = moment.Moment{}
)

func revision(rev int64) moment.Moment { return moment.Moment{Revision: rev} }
func instant(ns int64) moment.Moment   { return moment.Moment{Time: time.Unix(0, ns)} }

// restore returns the result of Restore and the notes that it reported.
func restore(t *testing.T, h *replaytest.History, at moment.Moment) (res Result, notes string, err error) {
	res, err = Restore(t.Context(), h.Vault, at, Options{Progress: func(p Progress) {
		if p.Note != "" {
			notes += p.Note + "\n"
		}
	}})
	return res, notes, err
}

// mustRestore checks that a moment has the given hash.
func mustRestore(t *testing.T, h *replaytest.History, at moment.Moment, hash uint64) (Result, string) {
	t.Helper()
	res, notes, err := restore(t, h, at)
	if err != nil {
		t.Fatal(err)
	}
	if res.View.Hash != hash {
		t.Fatalf("%v restores to revision %d with hash %x, want hash %x", at, res.View.KV.Rev(), res.View.Hash, hash)
	}
	return res, notes
}

func wantError(t *testing.T, err, kind error, texts ...string) {
	t.Helper()
	if !errors.Is(err, kind) {
		t.Fatalf("error = %v, want %v", err, kind)
	}
	wantText(t, err.Error(), texts...)
}

func wantText(t *testing.T, got string, texts ...string) {
	t.Helper()
	for _, text := range texts {
		if !strings.Contains(got, text) {
			t.Errorf("%q does not contain %q", got, text)
		}
	}
}

// hashAt returns the hash right after the command that created rev.
func hashAt(h *replaytest.History, rev int64) uint64 {
	return h.States[slices.IndexFunc(h.States, func(s replaytest.State) bool { return s.Revision == rev })].Hash
}

// chains returns an archive with n bases, each followed by three segments of two puts.
func chains(t *testing.T, n int) (h *replaytest.History, bases []archive.Base, segments []archive.Segment) {
	t.Parallel()
	h = replaytest.New(t)
	for range n {
		bases = append(bases, h.Base())
		for range 3 {
			h.Entry(put("a", h.Now.String()))
			h.Entry(put("b", h.Now.String()))
			segments = append(segments, h.Segment())
		}
	}
	return h, bases, segments
}

func hashCheck(leader, index, hash uint64) machine.Command {
	return machine.Command{Kind: machine.HashCheck, Member: leader, Body: machine.EncodeHashCheck(index, hash)}
}

func verdict(index, hash uint64, diverged ...uint64) machine.Command {
	return machine.Command{Kind: machine.HashVerdict, Body: machine.Verdict{Index: index, Hash: hash, Diverged: diverged}.Encode()}
}

func randomCommand(r *rand.Rand, rev int64) machine.Command {
	key, id := fmt.Appendf(nil, "k%d", r.IntN(9)), 1+r.Int64N(3)
	switch r.IntN(10) {
	case 0:
		return command(machine.DeleteRange, &pb.DeleteRangeRequest{Key: key, RangeEnd: []byte("k7")})
	case 1, 2:
		return command(machine.LeaseGrant, &pb.LeaseGrantRequest{ID: id, TTL: 60})
	case 3:
		return command(machine.LeaseRevoke, &pb.LeaseRevokeRequest{ID: id})
	case 4:
		return command(machine.Compact, &pb.CompactionRequest{Revision: rev})
	case 5:
		return command(machine.AuthChange, &pb.InternalRaftRequest{AuthRoleAdd: &pb.AuthRoleAddRequest{Name: string(key)}})
	}
	return command(machine.Put, &pb.PutRequest{Key: key, Value: fmt.Append(nil, rev), Lease: id - 1})
}

// The model is the list of the states after each command. Entries hold several commands, the clock
// steps backwards, and segments overlap.
func TestEveryMomentRestoresAsInTheModel(t *testing.T) {
	t.Parallel()
	r, h := rand.New(rand.NewPCG(1, 2)), replaytest.New(t)
	first := h.Base()
	for i := range 60 {
		commands := make([]machine.Command, r.IntN(5))
		for j := range commands {
			commands[j] = randomCommand(r, h.States[len(h.States)-1].Revision)
		}
		h.Entry(commands...)
		switch r.IntN(12) {
		case 0:
			h.Now = h.Now.Add(-7 * time.Millisecond)
		case 1:
			h.ChangeMembers(membership.Change{Op: membership.AddLearner, Member: membership.Member{ID: uint64(i + 2), PeerURLs: []string{fmt.Sprint("http://b:", i)}}})
		case 2:
			h.Base()
		case 3:
			h.Entry(hashCheck(1, h.Machine.Index(), h.Machine.Hash()))
			h.PutSegment(h.Pending)
		case 4, 5:
			h.Entry(put("last", ""))
			h.Segment()
		}
	}
	h.Entry(put("end", ""))
	h.Segment()

	for i, s := range h.States[1:] {
		if s.Revision != h.States[i].Revision {
			mustRestore(t, h, revision(s.Revision), s.Hash)
		}
		if next := i + 2; s.MaxTime >= first.Time && (next == len(h.States) || h.States[next].MaxTime > s.MaxTime) {
			if res, _ := mustRestore(t, h, instant(s.MaxTime), s.Hash); res.View.MaxTime != s.MaxTime {
				t.Fatalf("reached the time %d, want %d", res.View.MaxTime, s.MaxTime)
			}
		}
	}
	mustRestore(t, h, newest, h.Machine.Hash())
	if report, err := Verify(t.Context(), h.Vault, VerifyOptions{}); err != nil || report.BasesCompared < 2 || report.Checks.Matched < 2 {
		t.Errorf("Verify = %+v, %v", report, err)
	}
}

func TestReplayTracksRaftsConfiguration(t *testing.T) {
	h, _, _ := chains(t, 1)
	for range 2 { // the second is rejected
		h.ChangeMembers(membership.Change{Op: membership.AddLearner, Member: membership.Member{ID: 2, PeerURLs: []string{"http://b:1"}}})
	}
	h.Segment()
	if res, _ := mustRestore(t, h, newest, h.Machine.Hash()); !slices.Equal(res.View.ConfState.GetLearners(), []uint64{2}) {
		t.Errorf("configuration = %v, want the learner 2", res.View.ConfState)
	}
}

func TestReplayStartsAtTheIndexInsideTheBase(t *testing.T) {
	h, _, _ := chains(t, 1)
	h.Entry(put("c", ""))
	v := h.Machine.Publish()
	h.Entry(put("d", ""))
	b := h.PutBase(v, archive.Position{Index: v.Index + 1, Revision: v.KV.Rev(), Time: v.MaxTime})
	h.Entry(put("e", ""))
	h.Segment()
	res, notes := mustRestore(t, h, newest, h.Machine.Hash())
	wantText(t, notes, b.Name())
	if res.Commands != 2 {
		t.Errorf("applied %d commands, want 2", res.Commands)
	}
	_, err := Verify(t.Context(), h.Vault, VerifyOptions{})
	wantError(t, err, ErrFailed, b.Name())
}

func TestOverlappingSegmentsMustAgreeUpToTheTarget(t *testing.T) {
	h, _, segments := chains(t, 1)
	for _, key := range []string{"c", "d", "e"} {
		h.Entry(put(key, ""))
	}
	other := slices.Clone(h.Pending)
	a := h.Segment()
	other[1].Data = other[0].Data
	h.Entry(put("f", ""))
	b := h.PutSegment(append(other, h.Pending...))

	mustRestore(t, h, revision(a.Revision-2), hashAt(h, a.Revision-2))
	for _, at := range []moment.Moment{revision(a.Revision - 1), newest} {
		_, _, err := restore(t, h, at)
		wantError(t, err, archive.ErrConflict, a.Name(), b.Name(), segments[2].End().String())
	}
	_, err := Verify(t.Context(), h.Vault, VerifyOptions{})
	wantError(t, err, ErrFailed, a.Name(), b.Name())
}

func TestDamageBlocksOnlyTheMomentsAfterIt(t *testing.T) {
	h, _, segments := chains(t, 2)
	h.Damage(segments[1].Name())
	last := segments[0].End()
	for _, at := range []moment.Moment{revision(last.Revision), instant(last.Time)} {
		mustRestore(t, h, at, hashAt(h, last.Revision))
	}
	for _, at := range []moment.Moment{revision(last.Revision + 1), instant(last.Time + 1), revision(segments[2].Revision - 1)} {
		_, _, err := restore(t, h, at)
		wantError(t, err, archive.ErrDamaged, segments[1].Name(), "last restorable point before it is "+last.String())
	}
	mustRestore(t, h, newest, h.Machine.Hash())
}

func TestAnOverlappingSegmentReplacesADamagedOne(t *testing.T) {
	h, _, _ := chains(t, 1)
	h.Entry(put("c", ""))
	damaged := h.PutSegment(h.Pending).Name()
	h.Damage(damaged)
	h.Entry(put("d", ""))
	h.Segment()
	_, notes := mustRestore(t, h, newest, h.Machine.Hash())
	wantText(t, notes, damaged)
}

func TestAnOlderBaseReplacesADamagedOne(t *testing.T) {
	h, bases, segments := chains(t, 3)
	h.Damage(bases[2].Name())
	h.Damage(bases[1].Name())
	_, notes := mustRestore(t, h, newest, h.Machine.Hash())
	wantText(t, notes, bases[2].Name()+": the object is damaged", bases[1].Name()+": the object is damaged", "used the older base "+bases[0].Name())

	h.Damage(segments[1].Name())
	_, _, err := restore(t, h, newest)
	wantError(t, err, archive.ErrDamaged, bases[2].Name(), segments[1].Name(), segments[0].End().String())
	h.Damage(bases[0].Name())
	_, _, err = restore(t, h, newest)
	wantError(t, err, archive.ErrDamaged, bases[2].Name())
}

func TestAnOlderBaseReplacesOneFromADivergedMember(t *testing.T) {
	h, bases, _ := chains(t, 1)
	bad := h.PutBase(divergedCopy(t, h))
	h.Entry(put("c", ""))
	h.Entry(hashCheck(1, h.Machine.Index(), h.Machine.Hash()))
	h.Segment()
	_, notes := mustRestore(t, h, newest, h.Machine.Hash())
	wantText(t, notes, ErrMismatch.Error(), bad.Name(), "used the older base "+bases[0].Name())
}

// divergedCopy returns a state with other data than h's, at the same position.
func divergedCopy(t *testing.T, h *replaytest.History) (*machine.View, archive.Position) {
	other, want := replaytest.New(t), h.Machine.Publish()
	for other.Machine.Index() < want.Index {
		other.Entry(put("other", ""))
	}
	v := *other.Machine.Publish()
	v.MaxTime = want.MaxTime
	return &v, archive.Position{Index: v.Index, Revision: v.KV.Rev(), Time: v.MaxTime}
}

func TestHashChecksAreComparedHoweverFarTheyLag(t *testing.T) {
	for _, wrong := range []uint64{0, 1} {
		t.Run(fmt.Sprint(wrong), func(t *testing.T) {
			h, bases, _ := chains(t, 1)
			h.Entry(hashCheck(1, bases[0].Index-1, 0), hashCheck(1, h.Machine.Index(), h.Machine.Hash()))
			agreed := h.States[len(h.States)-1]
			late := hashCheck(1, h.Machine.Index(), h.Machine.Hash()+wrong)
			for range 5000 {
				h.Entry(put("k", ""))
			}
			h.Entry(late)
			h.Segment()
			res, _, err := restore(t, h, newest)
			if wrong != 0 {
				wantError(t, err, ErrMismatch, bases[0].Name(), fmt.Sprint("revision ", agreed.Revision, " "))
				_, err = Verify(t.Context(), h.Vault, VerifyOptions{})
				wantError(t, err, ErrFailed, ErrMismatch.Error())
			} else if want := (Checks{Matched: 2, Skipped: 1}); err != nil || res.Checks != want {
				t.Errorf("checks = %+v, %v; want %+v", res.Checks, err, want)
			}
		})
	}
}

func TestTheLogDecidesWhetherTheLeaderWasWrong(t *testing.T) {
	for name, c := range map[string]struct {
		then    func(index, hash uint64) machine.Command
		settled bool
	}{
		"outvoted":       {func(i, hash uint64) machine.Command { return verdict(i, hash, 1) }, true},
		"replaced":       {func(i, hash uint64) machine.Command { return hashCheck(2, i, hash) }, true},
		"upheld":         {func(i, hash uint64) machine.Command { return verdict(i, hash+1, 2) }, false},
		"never answered": {func(_, _ uint64) machine.Command { return put("d", "") }, false},
	} {
		t.Run(name, func(t *testing.T) {
			h, _, _ := chains(t, 1)
			index, hash := h.Machine.Index(), h.Machine.Hash()
			h.Entry(hashCheck(1, index, hash+1), put("c", ""), put("c", ""))
			between := h.Segment().Revision - 1
			h.Entry(c.then(index, hash))
			h.Segment()
			for _, at := range []moment.Moment{revision(between), newest} {
				res, _, err := restore(t, h, at)
				if !c.settled {
					wantError(t, err, ErrMismatch, fmt.Sprint("entry ", index))
				} else if err != nil || res.Checks.Outvoted != 1 {
					t.Errorf("%v: checks = %+v, %v", at, res.Checks, err)
				}
			}
			if _, err := Verify(t.Context(), h.Vault, VerifyOptions{}); (err == nil) != c.settled {
				t.Errorf("Verify: %v", err)
			}
		})
	}
}

func TestACommandOfANewerReleaseIsNoDamage(t *testing.T) {
	h, _, segments := chains(t, 1)
	h.Entry(machine.Command{Kind: 200})
	s := h.Segment()
	_, _, err := restore(t, h, newest)
	wantError(t, err, ErrNewer, s.Name(), segments[2].End().String())
	_, err = Verify(t.Context(), h.Vault, VerifyOptions{})
	wantError(t, err, ErrNewer)
	wantMarkers(t, h, "")
}

// A hookedStore calls a function before each download and each upload.
type hookedStore struct {
	blob.Store
	get, put func(name string) error
}

func (s hookedStore) Get(ctx context.Context, name string) (io.ReadCloser, error) {
	if s.get != nil {
		if err := s.get(name); err != nil {
			return nil, err
		}
	}
	return s.Store.Get(ctx, name)
}

func (s hookedStore) Put(ctx context.Context, name string, r io.ReaderAt, size int64) error {
	if s.put != nil {
		return s.put(name)
	}
	return s.Store.Put(ctx, name, r, size)
}

func hook(t *testing.T, h *replaytest.History, s hookedStore) *vault.Vault {
	s.Store = h.Store
	v, err := vault.Open(t.Context(), s, agefile.Keys{IdentityFiles: []string{h.KeyFile}})
	if err != nil {
		t.Fatal(err)
	}
	return v
}

func TestSegmentsArePrefetchedInParallelUpToALimit(t *testing.T) {
	h, _, segments := chains(t, 1)
	for range prefetchCount + 5 {
		h.Entry(put("k", ""))
		h.Segment()
	}
	var started atomic.Int64
	var failOnce sync.Once
	full := make(chan struct{})
	v := hook(t, h, hookedStore{get: func(name string) (err error) {
		if !strings.Contains(name, "/log/") {
			return nil
		}
		if started.Add(1) == prefetchCount {
			close(full)
		}
		if name == segments[0].Name() {
			select {
			case <-full:
			case <-time.After(time.Minute):
				t.Error("the later segments were not requested")
			}
			failOnce.Do(func() { err = errors.New("service unavailable") })
			// Nothing has been consumed during the pause before this second attempt.
			if n := started.Load(); err == nil && n != prefetchCount+1 {
				t.Errorf("%d downloads have started, want %d", n, prefetchCount+1)
			}
		}
		return err
	}})
	if res, err := Restore(t.Context(), v, newest, Options{}); err != nil || res.View.Hash != h.Machine.Hash() {
		t.Errorf("Restore: %v", err)
	}
}

func TestAnInterruptedReplayReportsNoDamage(t *testing.T) {
	h, _, segments := chains(t, 1)
	ctx, cancel := context.WithCancel(t.Context())
	v := hook(t, h, hookedStore{get: func(name string) error {
		if name == segments[1].Name() {
			cancel()
		}
		return nil
	}})
	_, err := Verify(ctx, v, VerifyOptions{})
	wantError(t, err, context.Canceled)
	wantMarkers(t, h, "")
}

// This test is not parallel, because it measures the heap.
func TestReplayFreesCompactedVersions(t *testing.T) {
	if testing.Short() {
		t.Skip("skipped with -short: tests a size, and is slow under the race detector")
	}
	h, value := replaytest.New(t), strings.Repeat("x", 64<<10)
	h.Base()
	for range 48 {
		for range 16 {
			h.Entry(put("k", value))
		}
		h.Entry(command(machine.Compact, &pb.CompactionRequest{Revision: h.States[len(h.States)-1].Revision}))
		h.Machine.Background(1 << 20)
		h.Segment()
	}
	heap := func() int64 {
		var m runtime.MemStats
		runtime.GC()
		runtime.ReadMemStats(&m)
		return int64(m.HeapAlloc)
	}
	before, grown := heap(), int64(0)
	_, err := Restore(t.Context(), h.Vault, newest, Options{Progress: func(p Progress) {
		if p.Done == p.Total && !p.Finished {
			grown = heap() - before
		}
	}})
	if err != nil || grown == 0 || grown > 16<<20 {
		t.Errorf("replaying 48 MiB of overwrites grew the heap by %d bytes: %v", grown, err)
	}
}

func TestTheHashAtTheEndOfASegmentIsCompared(t *testing.T) {
	h, _, _ := chains(t, 1)
	segment := func(wrong uint64, c machine.Command) archive.Segment {
		h.Entry(c, put("c", ""))
		h.Pending[len(h.Pending)-1].Check = machine.EncodeHashCheck(h.Machine.Index(), h.Machine.Hash()+wrong)
		return h.Segment()
	}
	wantChecks := func(want Checks) {
		t.Helper()
		if res, _ := mustRestore(t, h, newest, h.Machine.Hash()); res.Checks != want {
			t.Errorf("checks = %+v, want %+v", res.Checks, want)
		}
	}
	good := segment(0, put("c", ""))
	wantChecks(Checks{Matched: 1})
	mustRestore(t, h, revision(good.Revision-1), hashAt(h, good.Revision-1))

	segment(1, put("c", ""))
	_, _, err := restore(t, h, newest)
	wantError(t, err, ErrMismatch, good.End().String())
	_, err = Verify(t.Context(), h.Vault, VerifyOptions{})
	wantError(t, err, ErrFailed, ErrMismatch.Error())
	segment(0, put("c", "")) // the member has recovered
	wantChecks(Checks{Matched: 2, Outvoted: 1})

	// Among several members, the followed one neither refutes the replay nor overrules the leader.
	h.ChangeMembers(membership.Change{Op: membership.AddLearner, Member: membership.Member{ID: 2, PeerURLs: []string{"http://b:1"}}})
	segment(1, put("c", ""))
	wantChecks(Checks{Matched: 2, Outvoted: 1, Disputed: 1})
	segment(0, hashCheck(1, h.Machine.Index(), h.Machine.Hash()+1))
	_, _, err = restore(t, h, newest)
	wantError(t, err, ErrMismatch)
}
