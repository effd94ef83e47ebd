package machine_test

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/spec"
	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/internal/testutil/must"
)

func quotaBody(prefix string, bytes, keys int64) []byte {
	return machine.PrefixQuota{Prefix: prefix, Limit: machine.Amount{Bytes: bytes, Keys: keys}}.Encode()
}

func (r *rig) setQuota(prefix string, bytes, keys int64) error {
	return r.apply(machine.SetQuota, quotaBody(prefix, bytes, keys)).Err
}

// quotaTestKeys holds sorted sets of keys. Each seed uses one in place of the generator's keys "a"
// to "h".
var quotaTestKeys = [][]string{
	{"a", "a/1", "a/2", "a/3", "b/1", "b/2", "c", "\xff\xff1"},
	{
		"a/dead/1", "a/held/time/1", "a/held/work/1", "a/items/1", "a/marks/1", "a/marks/paused",
		"a/ready/1", "b/ready/1",
	},
	{
		"/muster/far/dc/cursor", "/muster/v1/health/a", "/muster/v1/health/b", "/muster/v1/held/a/1", "/muster/v1/inst/a",
		"/muster/v1/inst/b", "/muster/v1/ovr-node/n", "/muster/v1/ovr/a",
	},
	{
		"_muster/waiting/v1/1//muster/v1/x/m", "_muster/waiting/v1/1/a/1/m", "_muster/waiting/v1/1/b/1/m",
		"_muster/waiting/v1/2/a/" + strings.Repeat("x", 4095) + "/m", "_muster/waiting/v1/2/a/1/m", "_muster/waiting/v1/x/a/1/m", "a/1", "b/1",
	},
}

// renameKeys replaces each single-letter key that a request writes with the corresponding element
// of keys.
func renameKeys(req any, keys []string) {
	rename := func(key *[]byte) {
		if len(*key) == 1 && (*key)[0] >= 'a' {
			*key = []byte(keys[min(int((*key)[0]-'a'), len(keys)-1)])
		}
	}
	switch r := req.(type) {
	case *pb.PutRequest:
		if r != nil {
			rename(&r.Key)
		}
	case *pb.DeleteRangeRequest:
		if r != nil {
			rename(&r.Key)
			rename(&r.RangeEnd)
		}
	case *pb.TxnRequest:
		for _, op := range slices.Concat(r.GetSuccess(), r.GetFailure()) {
			renameKeys(op.GetRequestPut(), keys)
			renameKeys(op.GetRequestDeleteRange(), keys)
			renameKeys(op.GetRequestTxn(), keys)
		}
	}
}

func TestPrefixQuotasFollowTheSpecAcrossCheckpoints(t *testing.T) {
	prefixes := []string{"a/", "a/", "b/", "a", "\xff\xff", "/muster/", "/muster/v1/", "/muster/v1/health/"}
	seeds := uint64(120)
	if testing.Short() {
		seeds = 12
	}
	for seed := range seeds {
		p := newPair(t)
		raise := machine.Command{Kind: machine.RaiseLevel, Body: machine.EncodeRaiseLevel(machine.Latest)}
		p.index++
		must.Do(t, p.m.Apply(p.index, 1, raise.AppendTo(nil), false).Err)
		p.m.EndEntry(p.index, 1)
		g := &gen{rng: rand.New(rand.NewPCG(seed, 9)), rev: p.s.Rev}
		for step := range 300 {
			if g.oneIn(12) {
				prefix, limit := prefixes[g.rng.IntN(len(prefixes))], spec.Amount{g.rng.Int64N(60) - 1, g.rng.Int64N(5) - 1}
				c := machine.Command{Kind: machine.SetQuota, Body: quotaBody(prefix, limit[0], limit[1])}
				var want error
				if g.oneIn(4) {
					c.Kind, want = machine.RemoveQuota, p.s.RemoveQuota(prefix)
				} else {
					want = p.s.SetQuota(prefix, limit)
				}
				p.index++
				if got := p.m.Apply(p.index, 1, c.AppendTo(nil), false).Err; (got == nil) != (want == nil) {
					t.Fatalf("seed %d: %v of %q: %v, want %v", seed, c.Kind, prefix, got, want)
				}
				p.m.EndEntry(p.index, 1)
			}
			before := p.m.Publish()
			frozen := slices.Clone(before.Quotas)
			kind, req := g.request()
			renameKeys(req, quotaTestKeys[seed%4])
			p.apply(kind, req)
			if !slices.Equal(before.Quotas, frozen) {
				t.Fatalf("seed %d: a published view changed", seed)
			}
			v := p.m.Publish()
			for _, q := range v.Quotas {
				if want := p.s.Use(q.Prefix); want != (spec.Amount{q.Used.Bytes, q.Used.Keys}) {
					t.Fatalf("seed %d: %q uses %v, want %v after %v", seed, q.Prefix, q.Used, want, req)
				}
			}
			if step%50 == 49 {
				m, err := machine.Restore(machine.Config{}, dump(t, v))
				must.Do(t, err)
				if got := m.Publish(); got.Hash != v.Hash || !slices.Equal(got.Quotas, v.Quotas) {
					t.Fatalf("seed %d: restored %v with hash %x, want %v with %x", seed, got.Quotas, got.Hash, v.Quotas, v.Hash)
				}
				p.m = m
			}
		}
	}
}

func TestPrefixQuotaErrorNamesPrefixAndRaisesNoAlarm(t *testing.T) {
	r := newRig(t, machine.Config{Settings: machine.Settings{Quota: 4096}})
	must.Do(t, r.put("/a/1", "123456", 0), r.setQuota("/a/", 20, machine.Unlimited))
	err := r.put("/a/2", strings.Repeat("x", 8192), 0) // exceeds the cluster's quota too
	if !errors.Is(err, machine.ErrQuotaExceeded) || !strings.Contains(err.Error(), `"/a/" uses 10 of 20 bytes`) {
		t.Errorf("got %v", err)
	}
	if alarms := r.m.Publish().Alarms; len(alarms) > 0 {
		t.Errorf("alarms: %v", alarms)
	}
	must.Do(t, r.put("/a/2", "123456", 0), r.put("/b", "outside", 0), r.setQuota("/a/", 0, machine.Unchanged), r.put(
		"/a/2", "12345", 0,
	))
}

func TestInvalidPrefixQuotasAreRefused(t *testing.T) {
	r := newRig(t, machine.Config{})
	must.Do(t, r.setQuota("/a/b/", 1, 1))
	for _, tt := range []struct {
		prefix string
		limit  int64
		want   string
	}{
		{"", 1, "empty"},
		{"/a/", 1, `overlaps the quota on "/a/b/"`},
		{"/a/b/c", 1, `overlaps the quota on "/a/b/"`},
		{strings.Repeat("x", 1025), 1, "at most 1024"},
		{"/c/", -3, "between 0 and"},
		{"/c/", 1 << 62, "between 0 and"},
	} {
		if err := r.setQuota(tt.prefix, tt.limit, 1); !errors.Is(err, machine.ErrQuotaInvalid) || !strings.Contains(err.Error(), tt.want) {
			t.Errorf("%.10q with %d: %v, want %q", tt.prefix, tt.limit, err, tt.want)
		}
	}
	for i := range 999 {
		must.Do(t, r.setQuota(fmt.Sprintf("/n/%d/", i), 1, 1))
	}
	if err := r.setQuota("/c/", 1, 1); !errors.Is(err, machine.ErrQuotaInvalid) {
		t.Errorf("quota 1001: %v", err)
	}
	must.Do(t, r.setQuota("/a/b/", 2, 2))
}

func TestFullPrefixAdmitsHealthAndDrainsWithinMargin(t *testing.T) {
	r := newRig(t, machine.Config{})
	must.Do(t, r.put(instanceKey, "{}", 0), r.put(
		"/muster/v1/svc/large", strings.Repeat("x", 1000), 0,
	), r.setQuota("/muster/v1/", 0, 0))
	start := r.m.Publish().Quotas[0].Used
	must.Do(t, r.put(healthKey, "failing", 0), r.put(instanceKey, `{"state":"draining"}`, 0))
	for key, size := range map[string]int{instanceKey + "2": 2, healthKey + "2": 2, overrideKey + "2": 2, instanceKey: 2000} {
		if err := r.put(key, strings.Repeat("x", size), 0); !errors.Is(err, machine.ErrQuotaExceeded) {
			t.Errorf("%d bytes in %s: %v", size, key, err)
		}
	}
	for size := 0; r.put(healthKey, strings.Repeat("x", size), 0) == nil; size += 32 << 10 {
		if size > keyspace.MinMarginBytes {
			t.Fatal("health reports are never rejected although the reserve is limited")
		}
	}
	// Part of the margin is reserved for operators' overrides.
	must.Do(t, r.put(overrideKey, strings.Repeat("x", 60<<10), 0))
	for i := 0; r.put(fmt.Sprint("/muster/v1/ovr-node/", i), "", 0) == nil; i++ {
		if i > keyspace.MinMarginKeys {
			t.Fatal("overrides are never rejected although the reserve is limited")
		}
	}
	if used := r.m.Publish().Quotas[0].Used; used.Keys != start.Keys+keyspace.MinMarginKeys || used.Bytes > start.Bytes+keyspace.MinMarginBytes {
		t.Errorf("usage grew from %v to %v", start, used)
	}
}

func TestARestoredClusterKeepsItsPrefixQuotas(t *testing.T) {
	r := newRig(t, machine.Config{})
	must.Do(t, r.put("/a/1", "v", 0), r.setQuota("/a/", 100, 1))
	v := r.m.Publish()
	m, err := machine.RestoreAsNewCluster(machine.Config{}, dump(t, v), 1000, true, initialMembers()...)
	must.Do(t, err)
	if got := m.Publish().Quotas; !slices.Equal(got, v.Quotas) {
		t.Errorf("got %v, want %v", got, v.Quotas)
	}
}
