package keysync

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/cmd/internal/inspect/valuediff"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/sdk"
)

// onNthWrite replaces the sending of one write, counted from 1.
func (r *rig) onNthWrite(n int, hook func(send func() error) error) {
	r.conn.onWrite = func(send func() error) error {
		if n--; n == 0 {
			return hook(send)
		}
		return send()
	}
}

// planTen deletes ten keys and plans to restore them, four at a time.
func (r *rig) planTen() *Plan {
	r.limit(machine.Settings{MaxTxnOps: 4})
	rev := r.fill("/a/", 10, "old")
	r.clear("/a/")
	return r.planUndo("/a/", rev)
}

func TestTransactionsUseTheClustersLimits(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		rev := r.fill("/a/", 200, strings.Repeat("v", 100))
		for _, c := range []struct {
			limits      machine.Settings
			least, most int
		}{{machine.DefaultSettings(), 2, 2}, {machine.Settings{MaxTxnOps: 200}, 1, 1}, {machine.Settings{MaxTxnOps: 7}, 29, 29}, {machine.Settings{MaxTxnOps: 128, MaxRequestBytes: 2000}, 13, 25}} {
			r.limit(c.limits)
			r.clear("/a/")
			p := r.undo("/a/", rev)
			n, atomic := p.Transactions(), p.Preview(1, valuediff.Of).Atomic
			if n < c.least || n > c.most || r.rev() != p.Revision+int64(n) || atomic != (n == 1) {
				t.Errorf("with %+v, the plan has %d transactions and takes %d revisions", c.limits, n, r.rev()-p.Revision)
			}
			r.expect("/a/", r.values("/a/", rev))
		}
	})
}

func TestAnInterruptedApplyFinishesItsTransactionAndCanBeReversed(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		p := r.planTen()
		r.put("/a/other", "written after the plan")
		ctx, cancel := context.WithCancel(t.Context())
		r.onNthWrite(2, func(send func() error) error { cancel(); return send() })
		res, err := r.Apply(ctx, p, nil)
		want := Result{Created: 8, Remaining: 2, Before: p.Revision + 1, Last: p.Revision + 3, transactions: 2}
		if res != want || !errors.Is(err, context.Canceled) {
			t.Fatalf("got %+v and %v, want %+v", res, err, want)
		}
		r.undo("/a/", res.Before)
		r.expect("/a/", map[string]string{"/a/other": "written after the plan"})
	})
}

func TestAReversalKeepsLaterWrites(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		r.fill("/a/", 5, "old")
		res, err := r.Apply(t.Context(), r.planUndo("/a/00", 1), nil)
		must.Do(r.t, err)
		r.put("/a/001", "theirs")
		r.put("/a/002", "old")
		r.put("/a/new", "theirs")
		p, err := r.PlanUndoSpan(t.Context(), "", r.At(res.Before), r.At(res.Last), Options{})
		must.Do(r.t, err)
		if len(p.Skipped) != 1 || p.Skipped[0].Reason != ChangedLater || !slices.Equal(p.Skipped[0].Examples, []string{"/a/001"}) || p.Unchanged != 1 {
			t.Errorf("the plan skips %+v, and has %d unchanged keys", p.Skipped, p.Unchanged)
		}
		must.Have(r.Apply(t.Context(), p, nil))(r.t)
		r.expect("/a/", map[string]string{"/a/000": "old", "/a/001": "theirs", "/a/002": "old", "/a/003": "old", "/a/004": "old", "/a/new": "theirs"})
	})
}

func TestAWriteBetweenTransactionsMakesTheReversalInexact(t *testing.T) {
	for name, c := range map[string]struct {
		meanwhile func(*rig)
		exact     bool
	}{
		"nothing":        {func(*rig) {}, true},
		"another prefix": {func(r *rig) { r.put("/b/1", "") }, true},
		"a leased key":   {func(r *rig) { r.put("/a/lock", "", sdk.WithLease(r.grant())) }, true},
		"another key":    {func(r *rig) { r.put("/a/other", "") }, false},
		"a restored key": {func(r *rig) { r.put("/a/000", "theirs") }, false},
	} {
		t.Run(name, func(t *testing.T) {
			withRig(t, func(t *testing.T, r *rig) {
				p := r.planTen()
				r.onNthWrite(2, func(send func() error) error { c.meanwhile(r); return send() })
				res, err := r.Apply(t.Context(), p, nil)
				must.Do(r.t, err)
				if exact, err := r.ReversesExactly(t.Context(), p, res, Options{}); exact != c.exact || err != nil {
					t.Errorf("got %t and %v, want %t", exact, err, c.exact)
				}
			})
		})
	}
}

func TestALostResponseIsResolved(t *testing.T) {
	for name, c := range map[string]struct {
		meanwhile func(r *rig, send func() error)
		conflict  string
	}{
		"applied": {meanwhile: func(r *rig, send func() error) { must.Do(r.t, send()) }},
		"applied and overwritten": {meanwhile: func(r *rig, send func() error) {
			must.Do(r.t, send())
			r.fill("/a/", 4, "new")
		}},
		"applied and compacted":    {meanwhile: func(r *rig, send func() error) { must.Do(r.t, send()); r.compact() }},
		"dropped":                  {meanwhile: func(*rig, func() error) {}},
		"dropped before a rewrite": {meanwhile: func(r *rig, _ func() error) { r.fill("/b/", 5, ""); r.put("/a/002", "new") }, conflict: "/a/002"},
	} {
		t.Run(name, func(t *testing.T) {
			withRig(t, func(t *testing.T, r *rig) {
				p := r.planTen()
				r.onNthWrite(1, func(send func() error) error { c.meanwhile(r, send); return sdk.ErrUnknownOutcome })
				res, err := r.Apply(t.Context(), p, nil)
				if conflict, _ := errors.AsType[*ConflictError](err); c.conflict != "" {
					if conflict == nil || conflict.Key != c.conflict || res != (Result{Remaining: 10}) {
						t.Errorf("got %+v and %v, want a conflict at %s", res, err, c.conflict)
					}
				} else if err != nil ||
					res != (Result{Created: 10, Before: p.Revision, Last: r.rev(), transactions: 3}) {
					t.Errorf("got %+v and %v", res, err)
				}
			})
		})
	}
}

func (r *rig) compact() {
	r.fill("/noise/", 3, "")
	must.Do(r.t, r.client.Compact(r.t.Context(), r.rev()))
}

func TestAnOutageLeavesAnUnknownOutcomeAndAWayBack(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		p := r.planTen()
		r.conn.onWrite = func(func() error) error { return sdk.ErrUnknownOutcome }
		res, err := r.Apply(t.Context(), p, nil)
		if want := (Result{Remaining: 10, Unknown: 4, Before: p.Revision}); res != want || !errors.Is(err, sdk.ErrUnknownOutcome) {
			t.Errorf("got %+v and %v, want %+v", res, err, want)
		}
	})
}

// largestValue returns the longest value that a put of key can have.
func largestValue(key string, limit int64) string {
	value := make([]byte, limit)
	for int64(proto.Size(&pb.PutRequest{Key: []byte(key), Value: value})) > limit {
		value = value[1:]
	}
	return string(value)
}

func TestAValueOfTheMaximumSizeIsRestored(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		big := largestValue("/a/big", machine.DefaultSettings().MaxRequestBytes)
		r.put("/a/big", big)
		r.put("/a/small", "")
		rev := r.rev()
		r.clear("/a/")
		if p := r.undo("/a/", rev); len(p.Warnings) != 1 || p.Warnings[0].Kind != Unguarded {
			t.Errorf("the warnings are %+v", p.Warnings)
		}
		r.expect("/a/", map[string]string{"/a/big": big, "/a/small": ""})
	})
}

func TestAnUnguardedWriteKeepsAConcurrentChange(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		r.limit(machine.Settings{MaxRequestBytes: 1000})
		big, lease := largestValue("k", 1000), r.grant()
		r.put("k", big)
		rev := r.rev()
		for _, justBefore := range []bool{false, true} {
			r.put("k", "mistake")
			p := r.planUndo("k", rev)
			race := func() { r.put("k", "theirs", sdk.WithLease(lease)) }
			if justBefore {
				r.onNthWrite(1, func(send func() error) error { race(); return send() })
			} else {
				race()
			}
			_, err := r.Apply(t.Context(), p, nil)
			if _, ok := errors.AsType[*ConflictError](err); !ok || r.stored()["k"] != (modelEntry{value: "theirs", leased: true}) {
				t.Errorf("got %v, and the key is %.20v", err, r.stored()["k"])
			}
		}
		r.put("k", "mistake")
		p := r.planUndo("k", rev)
		r.onNthWrite(1, func(send func() error) error { return errors.Join(send(), sdk.ErrUnknownOutcome) })
		must.Have(r.Apply(t.Context(), p, nil))(r.t)
		r.expect("k", map[string]string{"k": big})
	})
}

func TestARefusalComesBeforeTheFirstWrite(t *testing.T) {
	quota := func(r *rig, bytes, keys int64) {
		r.propose(machine.SetQuota, machine.PrefixQuota{Prefix: "/a/", Limit: machine.Amount{Bytes: bytes, Keys: keys}}.Encode())
	}
	for name, c := range map[string]struct {
		prepare func(*rig)
		kind    error
		text    string
	}{
		"keys":  {func(r *rig) { quota(r, machine.Unlimited, 9) }, sdk.ErrQuotaExceeded, "allows 9 keys, but 10 are needed"},
		"bytes": {func(r *rig) { quota(r, 10000, machine.Unlimited) }, sdk.ErrQuotaExceeded, "allows 10000 bytes, but 10060 are needed"},
		"exact": {func(r *rig) { quota(r, 10060, 10) }, nil, ""},
		"space": {func(r *rig) { r.limit(machine.Settings{Quota: r.member.View().Used + 5000}) }, sdk.ErrNoSpace, "only 5000 bytes"},
		"size":  {func(r *rig) { r.limit(machine.Settings{MaxRequestBytes: 900}) }, ErrValueTooLarge, "/a/000 has 1000 bytes"},
		"alarm": {func(r *rig) {
			raise := &pb.AlarmRequest{Action: pb.AlarmRequest_ACTIVATE, Alarm: pb.AlarmType_NOSPACE, MemberID: r.member.View().Members[0].ID}
			must.Have(pb.NewMaintenanceClient(r.Conn).Alarm(r.t.Context(), raise))(r.t)
		}, sdk.ErrNoSpace, "NOSPACE"},
		"permission": {func(r *rig) { r.actAs("/a/00", "/a/new/00") }, nil, ""},
		"denied":     {func(r *rig) { r.actAs("/a/000", "/a/001", "/a/new/") }, sdk.ErrPermissionDenied, "may not write /a/002"},
	} {
		t.Run(name, func(t *testing.T) {
			withRig(t, func(t *testing.T, r *rig) {
				r.limit(machine.Settings{MaxTxnOps: 4})
				rev := r.fill("/a/", 10, strings.Repeat("v", 1000))
				r.clear("/a/")
				before := r.fill("/a/new/", 5, "")
				c.prepare(r)
				alarms := len(r.member.View().Alarms)
				res, err := r.Apply(t.Context(), r.planUndo("/a/", rev), nil)
				if c.kind == nil {
					must.Do(r.t, err)
					r.expect("/a/", r.values("/a/", rev))
				} else if !errors.Is(err, c.kind) || !strings.Contains(err.Error(), c.text) || res.Before != 0 || r.rev() != before || len(r.member.View().Alarms) != alarms {
					t.Errorf("got %+v and %v at revision %d, want %q at %d", res, err, r.rev(), c.text, before)
				}
			})
		})
	}
}

// actAs makes the rig's Cluster a user who may read /a/ and a/, and write the given prefixes.
func (r *rig) actAs(writable ...string) {
	r.client = r.member.EnableAuth(r.t, "ann")
	membertest.Grant(r.t, r.client, "ann", authpb.Permission_READ, "/a/", "a/")
	membertest.Grant(r.t, r.client, "ann", authpb.Permission_READWRITE, writable...)
	r.conn.ClientConnInterface = r.member.Login(r.t, "ann").Conn()
}

func TestAUserWithoutAccessToFlagsIsWarnedOrRefused(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		r.member.ReplaceAtLevel(t, 3) // as in etcd, a grant on a key does not include its flags
		r.actAs("a/")
		p := r.load(r.parse(`[{"key": "a/1", "value": "MQ=="}]`), false)
		if !slices.ContainsFunc(p.Warnings, func(w Warning) bool { return w.Kind == FlagsHidden }) {
			t.Errorf("the warnings are %+v", p.Warnings)
		}
		p, err := r.PlanImport(t.Context(), r.parse(`[{"key": "a/1", "flags": 3, "value": null}]`), false, Options{})
		if err != nil || !errors.Is(p.Refusal, sdk.ErrPermissionDenied) || !strings.Contains(p.Refusal.Error(), flagsPrefix+"a/1") {
			t.Errorf("got %+v and %v", p, err)
		}
		r.expect("a/", map[string]string{"a/1": "1"})
	})
}
