package machine_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/internal/protocol/musterpb"
	"github.com/musterhq/muster/internal/protocol/sequence"
	"github.com/musterhq/muster/internal/testutil/must"
)

func appendOf(since *musterpb.SequencePosition, values ...string) *musterpb.AppendRequest {
	r := &musterpb.AppendRequest{Prefix: []byte(seqPrefix), Since: since, Nonce: 7}
	for _, v := range values {
		r.Values = append(r.Values, []byte(v))
	}
	return r
}

func newSequenceRig(t testing.TB, quota int64) *rig {
	r := newRig(t, machine.Config{Settings: machine.Settings{Quota: quota}})
	r.mustApply(machine.RaiseLevel, machine.EncodeRaiseLevel(machine.AppendSince))
	return r
}

// nextAppend returns a request that is made at the current position.
func (r *rig) nextAppend(values ...string) *musterpb.AppendRequest {
	r.t.Helper()
	v := r.m.Publish()
	since, err := machine.SequencePosition(v, v.PermitReads(seqPrefix), []byte(seqPrefix))
	must.Do(r.t, err)
	return appendOf(since, values...)
}

func (r *rig) append(req *musterpb.AppendRequest) error {
	return r.do(machine.Append, req, new(musterpb.AppendResponse))
}

func (r *rig) fence(lost *musterpb.AppendRequest) error {
	return r.append(&musterpb.AppendRequest{Prefix: lost.Prefix, Since: lost.Since, Fence: true})
}

func (r *rig) wantOutcome(lost *musterpb.AppendRequest, want musterpb.ResolveResponse_Outcome, last int64) {
	r.t.Helper()
	must.Do(r.t, r.fence(lost))
	if got := findAppend(r.t, r.m, lost); got.Outcome != want || got.Last != last {
		r.t.Errorf("got %v, want %v with the last number %d", got, want, last)
	}
}

func TestAppendWritesTheKeysOfRelease090(t *testing.T) {
	r := newSequenceRig(t, 0)
	req := r.nextAppend("a", "bb", "ccc")
	must.Do(t, r.append(req))
	req = r.nextAppend("dddd")
	req.MaxCount, req.MaxBytes = 2, 100
	must.Do(t, r.append(req))
	for key, want := range map[string]string{
		"s/log/0000000000000002-00000007": "",
		"s/log/0000000000000003-00000007": "ccc",
		"s/log/0000000000000004-00000007": "dddd",
		"s/tail":                          `{"seq":4,"bytes":10,"cut":3,"marks":[{"seq":1,"bytes":3}]}`,
	} {
		if got := string(r.m.Value(key)); got != want {
			t.Errorf("%s is %q, want %q", key, got, want)
		}
	}
}

func TestAFullStoreRefusesValuesAndAdmitsABoundedNumberOfFences(t *testing.T) {
	r := newSequenceRig(t, 10_000)
	first := r.nextAppend(strings.Repeat("x", 9_000))
	must.Do(t, r.append(first))
	refused := r.nextAppend(strings.Repeat("y", 2_000))
	if err := r.append(refused); !errors.Is(err, machine.ErrNoSpace) || !r.m.Publish().HasAlarm(pb.AlarmType_NOSPACE) {
		t.Fatalf("got %v, want ErrNoSpace and the alarm", err)
	}
	r.wantOutcome(first, musterpb.ResolveResponse_APPENDED, 1)
	r.wantOutcome(refused, musterpb.ResolveResponse_NOT_APPENDED, 0)

	var err error
	for i := 0; err == nil && i < 100_000; i++ {
		err = r.fence(r.nextAppend())
	}
	if !errors.Is(err, machine.ErrNoSpace) {
		t.Errorf("fences end with %v, want ErrNoSpace", err)
	}
	must.Do(t, r.put("/muster/v1/health/default/web/a", "critical", 0))
}

func TestAFullPrefixQuotaAdmitsTrimmingAppendsAndTheFence(t *testing.T) {
	r := newSequenceRig(t, 0)
	must.Do(t, r.setQuota(seqPrefix, machine.Unlimited, 3))
	must.Do(t, r.append(r.nextAppend("a", "b")))
	req := r.nextAppend("c")
	if err := r.append(req); !errors.Is(err, machine.ErrQuotaExceeded) {
		t.Fatalf("got %v, want ErrQuotaExceeded", err)
	}
	r.wantOutcome(req, musterpb.ResolveResponse_NOT_APPENDED, 0)
	req = r.nextAppend("c")
	req.MaxCount = 2
	must.Do(t, r.append(req))
	r.wantOutcome(req, musterpb.ResolveResponse_APPENDED, 3)
}

func TestFencesTakeNoRoomInAnExactQuota(t *testing.T) {
	const topics, retained = 2, 3
	fill := func(r *rig, fenced bool) {
		for _, prefix := range []string{"q/a/", "q/b/"} {
			for range retained + 1 {
				at := func() *musterpb.AppendRequest {
					v := r.m.Publish()
					req := appendOf(must.Get(machine.SequencePosition(v, v.PermitReads(""), []byte(prefix))), "v")
					req.Prefix, req.MaxCount = []byte(prefix), retained
					return req
				}
				if fenced {
					must.Do(t, r.fence(at()))
					r.m = must.Get(machine.Restore(machine.Config{}, dump(t, r.m.Publish())))
				}
				must.Do(t, r.append(at()))
			}
		}
		must.Do(t, r.put("q/a/cursors/c", "1", 0))
	}
	r := newSequenceRig(t, 0)
	must.Do(t, r.setQuota("q/", machine.Unlimited, machine.Unlimited))
	fill(r, false)
	exact := r.m.Publish().Quotas[0].Used

	for _, limit := range [][2]int64{{exact.Bytes, machine.Unlimited}, {machine.Unlimited, topics*(retained+1) + 1}} {
		r := newSequenceRig(t, 0)
		must.Do(t, r.setQuota("q/", limit[0], limit[1]))
		fill(r, true)
		if err := r.put("q/x", "", 0); !errors.Is(err, machine.ErrQuotaExceeded) {
			t.Errorf("limit %v: another key: got %v, want ErrQuotaExceeded", limit, err)
		}
	}
}

func TestKeysThatLookLikeFencesGainAtMostTheMargin(t *testing.T) {
	for level, want := range map[machine.Level]int{machine.AppendSince - 1: 2, machine.AppendSince: 2 + 3072} {
		r := newRig(t, machine.Config{})
		r.mustApply(machine.RaiseLevel, machine.EncodeRaiseLevel(level))
		must.Do(t, r.setQuota("q/", machine.Unlimited, 2))
		n := 0
		for n <= want && r.put(fmt.Sprintf("q/%d/fence", n), "", 0) == nil {
			n++
		}
		if n != want {
			t.Errorf("level %d: %d keys were admitted, want %d", level, n, want)
		}
	}
}

func TestAppendIsRefusedWhileValuesLieBeyondTheTail(t *testing.T) {
	r := newSequenceRig(t, 0)
	for range 9 {
		req := r.nextAppend("v")
		req.MaxCount = 3
		must.Do(t, r.append(req))
	}
	r.mustApply(machine.DeleteRange, marshal(t, &pb.DeleteRangeRequest{Key: []byte("s/tail")}))
	err := r.append(r.nextAppend("v"))
	if !errors.Is(err, sequence.ErrUnrelated) || !strings.Contains(err.Error(), `{"seq":N,"bytes":B}`) {
		t.Fatalf("got %v, want ErrUnrelated with a remedy", err)
	}
	must.Do(t, r.put("s/tail", `{"seq":9}`, 0))
	req := r.nextAppend("v")
	must.Do(t, r.append(req))
	r.wantOutcome(req, musterpb.ResolveResponse_APPENDED, 10)
}

func TestOutcomeOfATrimmedAppendIsKnownUntilACompaction(t *testing.T) {
	r := newSequenceRig(t, 0)
	must.Do(t, r.append(r.nextAppend("first")))
	lost, absent := r.nextAppend("same", "same"), r.nextAppend("same nonce, other value")
	must.Do(t, r.append(lost))
	trimming := r.nextAppend("later")
	trimming.Nonce, trimming.MaxCount = 8, 2
	must.Do(t, r.append(trimming))
	r.wantOutcome(lost, musterpb.ResolveResponse_APPENDED, 3)
	r.wantOutcome(absent, musterpb.ResolveResponse_NOT_APPENDED, 0)

	r.mustApply(machine.Compact, marshal(t, &pb.CompactionRequest{Revision: r.m.Publish().KV.Rev()}))
	r.wantOutcome(lost, musterpb.ResolveResponse_UNKNOWN, 0)
	r.wantOutcome(absent, musterpb.ResolveResponse_UNKNOWN, 0)
	r.wantOutcome(trimming, musterpb.ResolveResponse_APPENDED, 4)
}

func TestOutcomeIsUnknownInAStoreThatLostWhatTheClientSaw(t *testing.T) {
	r := newSequenceRig(t, 0)
	must.Do(t, r.append(r.nextAppend("a")))
	backup := dump(t, r.m.Publish())
	must.Do(t, r.append(r.nextAppend("b")))
	lost := r.nextAppend("c")
	must.Do(t, r.append(lost))

	var err error
	r.m, err = machine.Restore(machine.Config{}, backup)
	must.Do(t, err)
	for range 3 { // the client's revision is in the future at first
		r.wantOutcome(lost, musterpb.ResolveResponse_UNKNOWN, 0)
		must.Do(t, r.put("other", "v", 0))
	}
}

func TestAnAgentCannotAppendUnderTheRegistry(t *testing.T) {
	r := newHostRig(t, agentIdentity("h1", "*/*"))
	r.user = "agent:h1"
	req := r.nextAppend("a")
	must.Do(t, r.append(req))
	for _, prefix := range []string{"/muster/v1/", "/muster/hosts/", "/muster/v1/inst/default/web/"} {
		req.Prefix = []byte(prefix)
		for _, err := range []error{r.append(req), r.fence(req)} {
			if !errors.Is(err, auth.ErrPermissionDenied) {
				t.Errorf("%s: got %v, want a denial", prefix, err)
			}
		}
	}
}

func TestAppendRefusesToMultiplyALongPrefix(t *testing.T) {
	req := &musterpb.AppendRequest{Prefix: make([]byte, 1<<20), Values: make([][]byte, 3)}
	if err := newSequenceRig(t, 0).append(req); !errors.Is(err, machine.ErrTooManyOps) {
		t.Errorf("got %v, want ErrTooManyOps", err)
	}
}

// Measuring moves the tail's mark to the cut, which lets the test count how often it happens.
func TestValuesAreMeasuredOncePerEighthOfTheSizeLimit(t *testing.T) {
	const appends, size, retained = 2000, 10, 400
	for maxCount, most := range map[int64]int{0: appends * 8 / retained, retained: 0} {
		r := newSequenceRig(t, 0)
		measured, at := 0, int64(1)
		for range appends {
			req := r.nextAppend(strings.Repeat("x", size))
			req.MaxCount, req.MaxBytes = maxCount, retained*size
			must.Do(t, r.append(req))
			tail, err := sequence.ParseTail(r.m.Value("s/tail"))
			must.Do(t, err)
			if tail.Marks[0].Seq != at {
				measured, at = measured+1, tail.Marks[0].Seq
			}
		}
		if measured > most {
			t.Errorf("with the count limit %d: measured %d times, want at most %d", maxCount, measured, most)
		}
	}
}

func BenchmarkApplyAppend(b *testing.B) {
	for name, limits := range map[string][2]int64{"unlimited": {}, "count": {10_000, 0}, "size": {0, 1 << 20}} {
		b.Run(name, func(b *testing.B) {
			const created = benchKeys + 2
			command := func(since *musterpb.SequencePosition) []byte {
				r := appendOf(since, strings.Repeat("x", 100))
				r.MaxCount, r.MaxBytes = limits[0], limits[1]
				return (&machine.Command{Kind: machine.Append, Body: marshal(b, r)}).AppendTo(nil)
			}
			m := benchMachine(b)
			m.Apply(2, 1, command(&musterpb.SequencePosition{Revision: created - 1}), false)
			benchApplyTo(b, m, [][]byte{command(&musterpb.SequencePosition{Revision: created, Created: created})})
			if m.Count("s/log/", "s/log0") < 2 {
				b.Fatal("nothing was appended")
			}
		})
	}
}
