package settings

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/dnsserver/records"
	"github.com/musterhq/muster/internal/protocol/musterpb"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/internal/testutil/slot"
	"github.com/musterhq/muster/sdk/mustertest"
)

// A rig is a member with three users.
type rig struct {
	testing.TB
	Cluster
}

var users = []string{"ann", "bob", "a: b"}

func newRig(tb testing.TB) rig {
	r := rig{tb, Cluster{Client: mustertest.Start(tb, 1).Client(), Timeout: time.Minute}}
	for _, name := range users {
		add := &pb.AuthUserAddRequest{Name: name, Options: &authpb.UserAddOptions{NoPassword: true}}
		must.Have(r.auth().UserAdd(tb.Context(), add))(tb)
	}
	return r
}

func (r rig) print() string {
	r.Helper()
	text, invalid, err := r.Print(r.Context())
	if err != nil || len(invalid) > 0 {
		r.Fatal(invalid, err)
	}
	return text
}

func (r rig) plan(text string) *Plan {
	r.Helper()
	f, err := Parse(strings.NewReader(text))
	if err != nil {
		r.Fatalf("%v in\n%s", err, text)
	}
	return must.Have(r.Plan(r.Context(), f, Options{Prune: true}))(r)
}

// disturb makes random changes without this package. The cluster refuses some, such as nested quotas.
func (r rig) disturb(random *rand.Rand) {
	ctx := r.Context()
	for range 4 {
		role := pick(random, "r1", "r2", "null", "a,b")
		if random.IntN(2) == 0 {
			r.auth().RoleDelete(ctx, &pb.AuthRoleDeleteRequest{Role: role})
		}
		r.auth().RoleAdd(ctx, &pb.AuthRoleAddRequest{Name: role})
		for _, perm := range randomPermissions(random).list() {
			r.auth().RoleGrantPermission(ctx, &pb.AuthRoleGrantPermissionRequest{Name: role, Perm: perm})
		}
		for _, user := range some(random, users...) {
			r.auth().UserGrantRole(ctx, &pb.AuthUserGrantRoleRequest{User: user, Role: role})
		}

		registry.New(registry.Config{Store: r.Client}).PutService(ctx, registry.Service{
			NS: pick(random, "default", "shop"), Name: pick(random, "web", "1", "no"), DNSTTL: random.Uint32N(3),
			ProtectThreshold: pick(random, 0, 1e-9, random.Float64()), BestPriorityOnly: random.IntN(2) == 0,
			Failover: some(random, "eu", "us"), Aliases: some(random, "db", "x.y"), Affinity: pick(random, awkward...),
			Meta: map[string]string{pick(random, awkward...): pick(random, "", pick(random, awkward...))},
		})

		set := pick(random, []string{"A", "10.0.0.1", "10.0.0.1", "::ffff:10.0.0.2"}, []string{"AAAA", "2001:DB8::0:1"},
			[]string{"CNAME", "B.org."}, []string{"NS", "10.0.0.1"}, []string{"PTR", "a.org"},
			[]string{"MX", "0  m.org"}, []string{"SRV", "1 2 0 s.org"}, append([]string{"TXT"}, awkward...))
		name := pick(random, "a.org", "_x._tcp.A.org.", "ns.dns.a.org", "10.0.0.5")
		records.Set(ctx, r.Client, name, set[0], random.Uint32N(3), some(random, set[1:]...)...)

		r.quota().QuotaSet(ctx, &musterpb.PrefixQuota{
			Prefix:     []byte(pick(random, "a", "a/", "\xff", pick(random, awkward...))),
			LimitBytes: pick[int64](random, -1, 0, 1025, 3<<20, 1<<60), LimitKeys: random.Int64N(3) - 1,
		})
	}
}

// rights returns what the users may do with some keys.
func rights(s sections) (allowed []string) {
	for _, user := range users {
		var granted []*authpb.Permission
		for _, role := range s.holders[user] {
			granted = append(granted, s.roles[role].list()...)
		}
		access := auth.Granted(granted...)
		for _, key := range slices.Concat(awkward, []string{"b/", "c/", "role/", "/muster/v1/x"}) {
			if access.Read([]byte(key), nil) == nil {
				allowed = append(allowed, user+" reads "+key)
			}
			if access.Write([]byte(key), nil) == nil {
				allowed = append(allowed, user+" writes "+key)
			}
		}
	}
	return allowed
}

// Each round returns a random cluster to an earlier state, in runs that stop after their first step.
func TestRandomClustersArePrintedAndRestored(t *testing.T) {
	slot.Parallel(t)
	r := newRig(t)
	current := func() []string { return rights(must.Have(r.read(t.Context(), nil))(t).sections) }
	earlier := []string{r.print()}
	seeds := uint64(15)
	if testing.Short() {
		seeds = 3
	}
	for seed := range seeds {
		random := rand.New(rand.NewPCG(seed, 0))
		r.disturb(random)
		printed := r.print()
		if p := r.plan(printed); len(p.Changes)+len(p.Unlisted)+p.Steps() > 0 {
			t.Fatalf("seed %d: the cluster differs from its own file by %+v:\n%s", seed, p.Changes, printed)
		}

		want := pick(random, earlier...)
		earlier = append(earlier, printed)
		after := rights(must.Have(Parse(strings.NewReader(want)))(t).sections)
		both := MissingFrom(after, MissingFrom(after, current()))
		for p := r.plan(want); len(p.Changes) > 0; {
			ctx, stop := context.WithCancel(t.Context())
			first := slices.IndexFunc(p.steps[:], func(steps []step) bool { return len(steps) > 0 })
			steps, repeated := p.Steps(), p.steps[first][0]
			p.steps[first] = p.steps[first][:1] // no write may still be under way at the next plan
			err := r.Apply(ctx, p, func(int) { stop() })
			if again := repeated.do(t.Context()); again != nil {
				t.Fatalf("seed %d: the step for %v cannot be repeated: %v", seed, repeated.object, again)
			}

			if lost := MissingFrom(both, current()); len(lost) > 0 {
				t.Fatalf("seed %d: after the step for %v, these rights are missing: %q", seed, repeated.object, lost)
			}
			if p = r.plan(want); p.Steps() != steps-1 {
				t.Fatalf("seed %d: %d of %d steps remain after one: %v", seed, p.Steps(), steps, err)
			}
		}
		if got := r.print(); got != want {
			t.Fatalf("seed %d: got\n%s\nwant\n%s", seed, got, want)
		}
	}
}

func TestALeaverAndANewcomerGetNoRightThatTheyHaveInNeitherVersion(t *testing.T) {
	slot.Parallel(t)
	r := newRig(t)
	file := func(read, holder string) string {
		const format = "version: 1\nroles: {team: {read: %s}}\nholders: {%s: team}\nend: true\n"
		return fmt.Sprintf(format, read, holder)
	}
	for _, text := range []string{file("b/", "ann"), file("c/", "bob")} {
		err := r.Apply(t.Context(), r.plan(text), func(done int) {
			now := rights(must.Have(r.read(t.Context(), nil))(t).sections)
			if extra := MissingFrom(now, []string{"ann reads b/", "bob reads c/"}); len(extra) > 0 {
				t.Errorf("after step %d: %q", done, extra)
			}
		})
		if err != nil {
			t.Fatal(err)
		}
	}
}

func BenchmarkCheck(b *testing.B) {
	var text strings.Builder
	text.WriteString("version: 1\nroles:\n")
	for i := range 1000 {
		fmt.Fprintf(&text, "  r%d: {for: app, services: [s%[1]d]}\n", i)
	}
	text.WriteString("services:\n")
	for i := range 10_000 {
		fmt.Fprintf(&text, "  s%d: {dns-ttl: 30, lb: least}\n", i)
	}
	text.WriteString("end: true\n")

	r := newRig(b)
	if err := r.Apply(b.Context(), r.plan(text.String()), func(int) {}); err != nil {
		b.Fatal(err)
	}
	for b.Loop() {
		if p := r.plan(text.String()); len(p.Changes) > 0 {
			b.Fatal(p.Changes[0])
		}
	}
}
