package keysync

import (
	"errors"
	"fmt"
	"io"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/cmd/internal/inspect/valuediff"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/internal/keyspace/consulstate"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/recipes/queue"
	"github.com/musterhq/muster/sdk"
)

func TestThePreviewNamesWhatIsSkippedAndUnexpected(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		lease := r.grant()
		r.put("/m/lock", "dead holder", sdk.WithLease(lease))
		r.put("/m/items/1", "not a queue")
		r.put("/muster/v1/x", "1")
		r.put("/mail/\x1b[2J", "\x1b[2J")
		must.Have(queue.New(r.client, "/m/jobs").Put(t.Context(), queue.Message{Value: []byte("done")}))(r.t)
		rev := r.rev()
		r.clear("/m")
		r.put("/m/session", "live", sdk.WithLease(lease))
		r.put("/m/new", "")

		v := r.planUndo("/m", rev).Preview(2, valuediff.Of)
		wantSkipped := []Skipped{{LeasedThen, 1, []string{"/m/lock"}}, {LeasedNow, 1, []string{"/m/session"}}, {System, 1, []string{"/muster/v1/x"}}}
		wantWarnings := []Warning{{Siblings, 1, []string{"/mail/"}}, {QueueItems, 1, []string{"/m/jobs"}}}
		if !reflect.DeepEqual(v.Skipped, wantSkipped) || !reflect.DeepEqual(v.Warnings, wantWarnings) {
			t.Errorf("skipped %+v with the warnings %+v", v.Skipped, v.Warnings)
		}
		if len(v.Changes) != 2 || v.Changes[1].Action != Delete || v.Omitted != v.Total()-2 {
			t.Errorf("a limit of two changes gives %+v; want the deletion among them", v)
		}
		all := r.planUndo("/mail/", rev).Preview(0, valuediff.Of)
		if c := all.Changes[0]; strings.Contains(c.Key+fmt.Sprint(c.Diff), "\x1b") || string(c.ExactKey) != "/mail/\x1b[2J" || len(all.Warnings) > 0 {
			t.Errorf("the preview is %+v", all)
		}
	})
}

func TestConsulsSessionsAndLocksAreLeftAlone(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		r.put("/muster/consul/sessions/a", "{}")
		r.put("/muster/consul/locks/k", "a")
		rev := r.rev()
		r.clear("/muster/consul/")
		r.put("/muster/consul/sessions/b", "{}")
		r.put("/muster/consul/locks/k", "b")

		p := r.planUndo("/muster/consul/", rev)
		if len(p.Changes) > 0 || len(p.Skipped) != 1 || p.Skipped[0].Reason != ConsulLock || p.Skipped[0].Count != 3 {
			t.Errorf("the plan changes %+v and skips %+v; want it to skip all 3 records", p.Changes, p.Skipped)
		}
	})
}

func TestKeysThatConsulsSessionsHoldAreLeftAlone(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		acquire := func(key, id string, s consulstate.Session) {
			l, _ := consulstate.Lock{}.Acquire(id, s)
			must.Have(r.client.Txn(t.Context(), sdk.Txn{Then: []sdk.Op{
				sdk.OpPut(key, []byte(id)), sdk.OpPut(keyspace.ConsulLocks+key, consulstate.Encode(l)),
			}}))(r.t)
		}
		acquire("db/leader", "a", consulstate.Session{})
		acquire("db/durable", "a", consulstate.Session{})
		acquire("db/member", "a", consulstate.Session{Delete: true})
		acquire("db/replaced", "a", consulstate.Session{})
		rev := r.rev()
		r.clear("db/")
		acquire("db/leader", "b", consulstate.Session{})
		acquire("db/job", "b", consulstate.Session{})
		r.put("db/replaced", "free") // its record belongs to the deleted key

		p := r.planUndo("db/", rev)
		var changed []string
		for _, c := range p.Changes {
			changed = append(changed, c.Key)
		}
		if want := []string{"db/durable", "db/replaced"}; !slices.Equal(changed, want) {
			t.Errorf("the plan changes %q, want %q", changed, want)
		}
		if want := []Skipped{{ConsulLock, 3, []string{"db/job", "db/leader", "db/member"}}}; !reflect.DeepEqual(p.Skipped, want) {
			t.Errorf("the plan skips %+v, want %+v", p.Skipped, want)
		}
	})
}

func (r *rig) putV2Dir(key string, lease int64) {
	op := opPut(key, nil)
	machine.OriginSet.MarkPut(op.GetRequestPut()).Lease = lease
	must.Have(r.txn(r.t.Context(), &pb.TxnRequest{Success: []*pb.RequestOp{op}}))(r.t)
}

func TestTheContentsOfAV2DirectoryExpireWithIt(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		ended := r.grant()
		r.putV2Dir("/d/empty/", 0)
		r.putV2Dir("/d/ended/", ended)
		r.putV2Dir("/d/live/", r.grant())
		r.put("/d/ended/sub/k", "1")
		r.put("/d/live/k", "1")
		rev := r.rev()
		must.Do(r.t, r.client.Revoke(t.Context(), ended))
		r.clear("/d/live/k")
		r.clear("/d/empty/")
		r.putV2Dir("/d/young/", r.grant())
		r.put("/d/young/k", "1")

		for _, past := range []State{r.At(rev), FromView(r.member.View(), rev)} {
			if p, err := r.PlanUndo(t.Context(), "/d/ended/sub/", past, Options{}); err != nil || len(p.Changes) > 0 || len(p.Skipped) != 1 {
				t.Errorf("inside the expired directory, the plan is %+v: %v", p, err)
			}
		}
		r.undo("/d/", rev)
		want := map[string]string{"/d/empty/": "", "/d/live/": "", "/d/live/k": "1", "/d/young/": "", "/d/young/k": "1"}
		r.expect("/d/", want)

		var file strings.Builder
		if res, err := r.Export(t.Context(), &file, "/d/", Options{}); err != nil || res.Keys != 1 || res.Skipped[0].Count != 4 {
			t.Errorf("the export is %+v: %v", res, err)
		}
		r.load(r.parse(file.String()), true)
		r.expect("/d/", want)
	})
}

func TestAV2DirectoryNeverDisappearsDuringAnUndo(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		r.limit(machine.Settings{MaxTxnOps: 1})
		rev := r.fill("/d/", 2, "1")
		r.clear("/d/")
		r.putV2Dir("/d/", 0) // as the v2 API does when it deletes a directory's last key
		must.Have(r.Apply(t.Context(), r.planUndo("/", rev), func(done int) {
			if len(r.values("/d/", 0)) == 0 {
				t.Errorf("the directory is gone after %d changes", done)
			}
		}))(r.t)
		r.expect("/d/", r.values("/d/", rev))
	})
}

// brokenStream fails after its first message.
type brokenStream struct {
	grpc.ClientStream
	received bool
}

func (s *brokenStream) RecvMsg(m any) error {
	if s.received {
		return status.Error(codes.Unavailable, "the connection broke")
	}
	s.received = true
	return s.ClientStream.RecvMsg(m)
}

func noStreams(func() (grpc.ClientStream, error)) (grpc.ClientStream, error) {
	return nil, status.Error(codes.Unimplemented, "unknown method RangeStream")
}

func TestAReadStaysAtOneRevisionWhenItIsResumedOrPaged(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		rev := r.fill("/a/", 40, strings.Repeat("v", 20<<10))
		export := func(o Options) string {
			var file strings.Builder
			must.Have(r.Export(t.Context(), &file, "/a/", o))(r.t)
			return file.String()
		}
		want, opened := export(Options{}), 0
		r.Patience = time.Second
		r.conn.onStream = func(open func() (grpc.ClientStream, error)) (grpc.ClientStream, error) {
			r.put("/a/039", "changed during the read")
			time.Sleep(2 * time.Second) // simulated, and longer than the patience
			s, err := open()
			if opened++; opened <= 2 {
				s = &brokenStream{ClientStream: s}
			}
			return s, err
		}
		if export(Options{}) != want || opened != 3 {
			t.Errorf("the export differs after %d streams", opened)
		}
		r.conn.onStream = noStreams
		if export(Options{Revision: rev}) != want {
			t.Error("the paged export differs")
		}
	})
}

func TestACompactionIsSurvivedOrNamed(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		rev := r.fill("/a/", 40, "old")
		past := FromView(r.member.View(), 0)
		r.fill("/a/", 40, "new")
		reads := 0
		r.conn.onStream, r.conn.onRange = noStreams, func() {
			if reads++; reads == 3 { // the second page
				r.compact()
			}
		}
		if p, err := r.PlanUndo(t.Context(), "/a/", past, Options{}); err != nil || len(p.Changes) != 40 || p.Revision != r.rev() {
			t.Errorf("got %+v and %v", p, err)
		}
		_, err := r.PlanUndo(t.Context(), "/a/", r.At(rev), Options{})
		if e, ok := errors.AsType[*CompactedError](err); !ok || e.Revision != rev || !errors.Is(err, sdk.ErrCompacted) {
			t.Errorf("an undo to a compacted revision returns %v", err)
		}
		reads = 0
		if _, err := r.Export(t.Context(), io.Discard, "/a/", Options{}); !errors.Is(err, sdk.ErrCompacted) {
			t.Errorf("an export that is overtaken returns %v", err)
		}
	})
}

func TestAPlanIsBoundedAndRepeatable(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		first := r.planTen()
		past := r.At(first.Revision - 1)
		r.put("/a/000", "later")
		if p, err := r.PlanUndo(t.Context(), "/a/", past, Options{Revision: first.Revision}); err != nil || !reflect.DeepEqual(p, first) {
			t.Errorf("got %+v and %v, want %+v", p, err, first)
		}
		if _, err := r.PlanUndo(t.Context(), "/a/", past, Options{MaxBytes: 500}); !errors.Is(err, ErrPlanTooLarge) {
			t.Errorf("got %v", err)
		}
	})
}

func TestAConsulImportPrunesOnlyConsulsKeysAndMoves(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		const export = `[{"key": "app/", "flags": 0, "value": null}, {"key": "app/x", "flags": 18446744073709551615, "value": ""}]`
		r.put("/registry/pod", "1")
		r.put("stale", "1")
		r.load(r.parse(export), true)
		want := modelState{"/registry/pod": {value: "1"}, "app/": {}, "app/x": {flags: 1<<64 - 1}}
		if got := r.stored(); !reflect.DeepEqual(got, want) {
			t.Errorf("got %v, want %v", got, want)
		}
		f := r.parse(export)
		must.Do(r.t, errors.Join(f.Restrict("app/"), f.Move("/new/")))
		if p := r.load(f, true); !reflect.DeepEqual(p.Warnings, []Warning{{Kind: FlagsDropped, Count: 1}}) || p.Folder() != "/new/" {
			t.Errorf("the plan is %+v", p)
		}
		r.expect("/new/", map[string]string{"/new/": "", "/new/x": ""})
	})
}

func TestASpanDoesNotReviveAKeyThatWasDeletedAgain(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		r.fill("/a/", 3, "old")
		past := FromView(r.member.View(), 0)
		r.clear("/a/")
		until := FromView(r.member.View(), 0)
		r.put("/a/001", "new")
		r.clear("/a/001")
		r.put("/b", "")
		compared := r.rev()
		plan := func(o Options) *Plan {
			p, err := r.PlanUndoSpan(t.Context(), "/a/", past, until, o)
			must.Do(r.t, err)
			return p
		}
		first := plan(Options{})
		if len(first.Changes) != 2 || !reflect.DeepEqual(first.Skipped, []Skipped{{ChangedLater, 1, []string{"/a/001"}}}) || len(first.Warnings) > 0 {
			t.Errorf("the plan is %+v", first)
		}
		r.put("/a/002", "new")
		r.clear("/a/002")
		if p := plan(Options{Revision: compared}); !reflect.DeepEqual(p, first) {
			t.Errorf("a deletion after the compared revision gives %+v", p)
		}
		r.compact()
		if p := plan(Options{}); len(p.Changes) != 3 || len(p.Warnings) != 1 || p.Warnings[0].Kind != HistoryUnknown || p.Warnings[0].Count != 3 {
			t.Errorf("without the history, the plan is %+v", p)
		}
		r.put("/a/000", "new")
		r.clear("/a/000")
		if p := plan(Options{}); len(p.Changes) != 2 || len(p.Warnings) != 1 || p.Warnings[0].Count != 2 ||
			!reflect.DeepEqual(p.Skipped, []Skipped{{ChangedLater, 1, []string{"/a/000"}}}) {
			t.Errorf("with part of the history, the plan is %+v", p)
		}
	})
}

func TestASpanOfAnotherClusterComparesContents(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		other := newRig(t)
		past, until := other.At(other.fill("/a/", 2, "good")), other.At(other.fill("/a/", 2, "bad"))
		r.fill("/a/", 2, "bad")
		r.put("/a/001", "theirs")
		p, err := r.PlanUndoSpan(t.Context(), "/a/", past.Unrelated(), until.Unrelated(), Options{})
		must.Do(r.t, err)
		must.Have(r.Apply(t.Context(), p, nil))(r.t)
		r.expect("/a/", map[string]string{"/a/000": "good", "/a/001": "theirs"})
	})
}

func TestAV2FileThatADirectoryHidesIsNamed(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		for _, key := range []string{"/v/dir/k", "/v/file", "/v/freed"} {
			r.putV2Dir(key, 0)
		}
		r.put("/v/v3", "")
		rev, lease := r.rev(), r.grant()
		r.clear("/v/")
		for _, key := range []string{"/v/dir", "/v/file.bak", "/v/file/a", "/v/file/b", "/v/freed2"} {
			r.putV2Dir(key, lease)
		}
		r.putV2Dir("/v/freed/k", 0)
		r.put("/v/v3/k", "", sdk.WithLease(lease))
		if got := r.planUndo("/v/", rev).Warnings; !reflect.DeepEqual(got, []Warning{{V2Hidden, 2, []string{"/v/dir", "/v/file"}}}) {
			t.Errorf("the warnings are %+v", got)
		}
	})
}

func TestAQuotaOverConsulsFlagsIsChecked(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		r.load(r.parse(`[{"key": "a/1", "flags": 1, "value": null}]`), false)
		r.put("a/1", "") // its flags are no longer valid, but still count
		const size = int64(2 * len(flagsPrefix+"a/1"+"10"))
		for _, c := range []struct {
			limit   machine.Amount
			refused bool
		}{{machine.Amount{Keys: 1, Bytes: size}, true}, {machine.Amount{Keys: 2, Bytes: size - 1}, true}, {machine.Amount{Keys: 2, Bytes: size}, false}} {
			r.propose(machine.SetQuota, machine.PrefixQuota{Prefix: SystemPrefix, Limit: c.limit}.Encode())
			f := r.parse(`[{"key": "a/1", "flags": 10, "value": null}, {"key": "a/2", "flags": 10, "value": null}]`)
			p, err := r.PlanImport(t.Context(), f, false, Options{})
			must.Do(r.t, err)
			if _, err = r.Apply(t.Context(), p, nil); (p.Refusal != nil) != c.refused || errors.Is(err, sdk.ErrQuotaExceeded) != c.refused {
				t.Errorf("%+v: the refusal is %v, and the error is %v", c, p.Refusal, err)
			}
		}
	})
}
