package machine_test

import (
	"errors"
	"flag"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"text/tabwriter"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/testutil/must"
)

// releasedLevel is the feature level of the last release.
const releasedLevel = 6

var update = flag.Bool("update", false, "rewrite the unreleased feature level's file in testdata/keyrules")

// The test spells out its keys and numbers, so that it shares nothing with the rules.
const (
	ruleInstance = "/muster/v1/inst/default/web/a" // exists in every state, on the node h1
	ruleItem     = "00-0123456789abc-0123456789ab"
	ruleReserve  = 1 << 20 // the size of the reserve, and of a prefix quota's margin
)

var ruleKeys = strings.Fields(`
	app/k other/k /k /muster /muster/ /muster/other /muster/v1 /muster/v1/ /muster/v10/inst/default/web/b /muster/v1/other/x
	/muster/v1/svc/default/web /muster/v1/dc/name /muster/v1/suspect/0000000000000001
	/muster/v1/inst /muster/v1/inst/ /muster/v1/inst/default/web/b /muster/v1/inst/default/db/b /muster/v1/inst/default/web
	/muster/v1/inst/default/web/b/ /muster/v1/inst/default/web/B
	/muster/v1/health /muster/v1/healthy/x /muster/v1/health/default/web/a /muster/v1/health/default/web/none
	/muster/v1/health/default/web/a/x
	/muster/v1/held/x /muster/v1/held/default/web/a /muster/v1/held/default/web/a/1f /muster/v1/held/default/web/none/1f
	/muster/v1/ovr/default/web/a /muster/v1/ovr/default/web/none /muster/v1/note/default/web/a /muster/v1/note/default/web/none
	/muster/v1/ovr-node/h1 /muster/v1/ovr-node/h2 /muster/v1/note-node/h1 /muster/v1/note-node/h2
	/muster/v1/node/h1 /muster/v1/node/h2 /muster/hosts /muster/hosts/h1 /muster/hosts/h2 /muster/vanished/default/web
	/muster/far/cursor /muster/far/eu/cursor /muster/far/eu/x/cursor /muster/far/eu/v1/inst/default/web/a /muster/far/eu/v1/lock/1
	/muster/link/eu/lock/1 /muster/link/eu/registry/lock/1 /muster/link/eu/registry/accept /muster/link/eu/registry/cursor
	/muster/link/eu/keys/x/cursor /muster/link/eu/keys/x/lock/1 /muster/link/eu/keys/lock/cursor
	/muster/backup/archives/x /muster/backup/lock/x/1
	/muster/consul/flags/app/k /muster/consul/flags/other/k /muster/consul/locks/app/k /muster/consul/locks/other/k
	/muster/consul/sessions/a172cedc-ae47-0 /muster/consul/sessions/00000000-0000-0
	/skydns/org/example _muster/waiting/v1/2/app/k/m _muster/waiting/v1/2/other/k/m _muster/waiting/v1/2/app/k/m.x
	_muster/waiting/v1/x/app/k/m /lock/1-0123456789abcdef /lock/3-0123456789abcdef
	/q/marks/1 /q/present/1 /q/waiting/1 /q/keepers/1 /q/ready/x /muster/v1/q/marks/1
	/q/items/` + ruleItem + ` /q/ready/` + ruleItem + ` /q/dead/` + ruleItem + ` /q/held/work/1/` + ruleItem + ` /q/held/time/1/` + ruleItem)

// TestKeyRulesAreFrozen records how each feature level treats each kind of key. Members replay old
// log entries with these rules, so the file of a released level must never change.
func TestKeyRulesAreFrozen(t *testing.T) {
	for level := machine.FirstLevel; level <= machine.Latest; level++ {
		t.Run(fmt.Sprint(level), func(t *testing.T) {
			t.Parallel()
			got, path := describeKeyRules(t, level), fmt.Sprintf("testdata/keyrules/level%d.txt", level)
			if *update && level > releasedLevel {
				must.Do(t, os.WriteFile(path, []byte(got), 0o644))
			}
			want, err := os.ReadFile(path)
			must.Do(t, err)
			if got == string(want) {
				return
			}
			t.Errorf("the results differ from %s; only an unreleased level may change, with -update", path)
			for line := range strings.Lines(got) {
				if !strings.Contains(string(want), line) {
					t.Logf("got %s", line)
				}
			}
		})
	}
}

const ruleLegend = `Full store: how many of five stages admit the write. The stages have used 0, 5/16, 7/16, 1/2 and
3/4 of the reserve.
  new, old     a put of a new key, and of an existing key
  token        a txn that puts an empty value with a lease
  sweep        a nested txn
  move         a txn that moves an existing key from lease 2 to lease 1
Full prefix quota: how many of two stages admit the write. They have used 0 and 3/4 of the margin.
  q-new, q-old, q-token   as above
  q-swap       a txn that puts a new key and deletes another
Access: whether a read (r), a put (p) and a delete (d) are allowed, or break a rule for hosts (!).
  user         a user who may read and write app/
  host, host+  the enrolled agent h1 of the service web, without a role and with one for all keys

`

func describeKeyRules(t *testing.T, level machine.Level) string {
	put := func(key string) *pb.PutRequest { return &pb.PutRequest{Key: []byte(key), Value: []byte("longer")} }
	plain := func(key string) proto.Message { return put(key) }
	token := func(key string) proto.Message { return txnOfWrites(&pb.PutRequest{Key: []byte(key), Lease: 1}) }
	sweep := func(key string) proto.Message { return txnOfWrites(txnOfWrites(put(key))) }
	move := func(key string) proto.Message {
		return txnOfWrites(&pb.PutRequest{Key: []byte(key), Value: []byte("v"), Lease: 1})
	}
	swap := func(key string) proto.Message {
		return txnOfWrites(put(key), &pb.DeleteRangeRequest{Key: []byte("/" + key)})
	}
	none, same, other := func(string) string { return "" }, func(key string) string { return key }, func(key string) string { return "/" + key }
	columns := [][]string{
		slices.Concat([]string{"key"}, ruleKeys),
		admissions(t, level, "new", none, plain),
		admissions(t, level, "old", same, plain),
		admissions(t, level, "token", none, token),
		admissions(t, level, "sweep", none, sweep),
		admissions(t, level, "move", same, move),
		admissions(t, level, "q-new", none, plain),
		admissions(t, level, "q-old", same, plain),
		admissions(t, level, "q-token", none, token),
		admissions(t, level, "q-swap", other, swap),
		permissions(t, level, "user"),
		permissions(t, level, "host"),
		permissions(t, level, "host+"),
	}
	var b strings.Builder
	b.WriteString(ruleLegend)
	w := tabwriter.NewWriter(&b, 0, 0, 1, ' ', 0)
	for row := range columns[0] {
		for _, column := range columns[1:] {
			fmt.Fprint(w, column[row], "\t")
		}
		fmt.Fprintln(w, columns[0][row])
	}
	must.Do(t, w.Flush())
	for _, id := range []int64{7, 0x6d757374_00000007, 0x6d757375_00000007} {
		r := newRuleRig(t, level)
		r.mustApply(machine.SetSettings, machine.Settings{Quota: 1}.Encode())
		fmt.Fprintf(&b, "\nlease %x is granted in a full store: %t", id, r.request("", &pb.LeaseGrantRequest{ID: id, TTL: 60}) == nil)
	}
	return b.String() + "\n"
}

func newRuleRig(t *testing.T, level machine.Level) *rig {
	r := newRig(t, machine.Config{})
	if level > machine.FirstLevel {
		r.mustApply(machine.RaiseLevel, machine.EncodeRaiseLevel(level))
	}
	must.Do(t, r.request("", &pb.LeaseGrantRequest{ID: 1, TTL: 60}), r.request(
		"", &pb.LeaseGrantRequest{ID: 2, TTL: 60},
	),
		r.put(ruleInstance, string(recordOn("h1")), 0))
	return r
}

// admissions returns the named column for a full store, or for a full prefix quota if the name
// begins with "q-". Before it fills the store, it creates the key that existing returns, if any.
func admissions(t *testing.T, level machine.Level, name string, existing func(key string) string, request func(key string) proto.Message) []string {
	sixteenths, prefixQuota := []int{0, 5, 7, 8, 12}, strings.HasPrefix(name, "q-")
	if prefixQuota {
		sixteenths = []int{0, 12}
	}
	admitted := make([]int, len(ruleKeys))
	for _, used := range sixteenths {
		r := newRuleRig(t, level)
		for _, key := range ruleKeys {
			if key = existing(key); key != "" {
				_ = r.put(key, "v", 2) // this fails for a waiter's mark, which must be empty
			}
		}
		if prefixQuota {
			must.Do(t, r.setQuota("/", 0, 0))
		} else {
			r.mustApply(machine.SetSettings, machine.Settings{Quota: 1}.Encode())
		}
		const chunk = ruleReserve / 32
		for i := range 2 * used {
			_ = r.put(fmt.Sprint("/muster/v1/ovr-node/filler", i), strings.Repeat("x", chunk), 0) // early levels have no reserve
		}
		for i, key := range ruleKeys {
			if r.request("", request(key)) == nil {
				admitted[i]++
			}
		}
	}
	column := []string{name}
	for _, n := range admitted {
		column = append(column, fmt.Sprint(n))
	}
	return column
}

// permissions returns the named column of the table's part on access.
func permissions(t *testing.T, level machine.Level, name string) []string {
	r := newRuleRig(t, level)
	r.rev = 1 << 40
	grant := func(role, key, end string) *pb.InternalRaftRequest {
		perm := &authpb.Permission{PermType: authpb.Permission_READWRITE, Key: []byte(key), RangeEnd: []byte(end)}
		return &pb.InternalRaftRequest{AuthRoleGrantPermission: &pb.AuthRoleGrantPermissionRequest{Name: role, Perm: perm}}
	}
	for _, req := range []*pb.InternalRaftRequest{
		{AuthUserAdd: &pb.AuthUserAddRequest{Name: auth.Root}},
		{AuthUserGrantRole: &pb.AuthUserGrantRoleRequest{User: auth.Root, Role: auth.Root}},
		{AuthRoleAdd: &pb.AuthRoleAddRequest{Name: "all"}},
		grant("all", "\x00", "\x00"),
		{AuthRoleAdd: &pb.AuthRoleAddRequest{Name: "app"}},
		grant("app", "app/", "app0"),
		{AuthUserAdd: &pb.AuthUserAddRequest{Name: "app"}},
		{AuthUserGrantRole: &pb.AuthUserGrantRoleRequest{User: "app", Role: "app"}},
		{AuthEnable: &pb.AuthEnableRequest{}},
	} {
		r.mustApply(machine.AuthChange, marshal(t, req))
	}
	user, lease, column := "app", int64(1), []string{name}
	if name != "user" {
		id := agentIdentity("h1", "default/web")
		id.Key = enroll.Sum(nil)
		if name == "host" {
			id.Roles = nil
		}
		must.Do(t, r.enrollment(auth.Change{Add: &id}))
		user, lease = id.User(), r.hostLease("h1", 1, false)
		must.Do(t, r.request(user, &pb.LeaseGrantRequest{ID: lease, TTL: 60}))
	}
	letter := func(allowed string, err error) string {
		switch {
		case err == nil:
			return allowed
		case errors.Is(err, machine.ErrHostRule):
			return "!"
		}
		return "-"
	}
	for _, key := range ruleKeys {
		put := &pb.PutRequest{Key: []byte(key), Lease: lease}
		if strings.Contains(key, "/inst/") {
			put.Value = recordOn("h1")
		}
		permit, err := r.m.Publish().Permit(user, r.rev)
		must.Do(t, err)
		column = append(column, letter("r", permit.Read(put.Key, nil))+letter("p", r.request(user, put))+
			letter("d", r.request(user, &pb.DeleteRangeRequest{Key: put.Key})))
	}
	return column
}
