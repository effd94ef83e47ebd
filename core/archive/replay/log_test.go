package replay

import (
	"errors"
	"fmt"
	"io/fs"
	"strings"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/core/archive"
	"github.com/musterhq/muster/core/archive/replay/replaytest"
	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/core/describe"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/membership"
	"github.com/musterhq/muster/internal/base/moment"
	"github.com/musterhq/muster/internal/identity/enroll"
)

func TestLogDescribesWhatEachCommandDid(t *testing.T) {
	t.Parallel()
	h := replaytest.New(t)
	h.Base()
	txn := func(version int64) machine.Command {
		return command(machine.Txn, &pb.TxnRequest{
			Compare: []*pb.Compare{{Key: []byte("a"), Target: pb.Compare_VERSION, TargetUnion: &pb.Compare_Version{Version: version}}},
			Success: []*pb.RequestOp{{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: []byte("yes")}}}},
			Failure: []*pb.RequestOp{{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: []byte("no")}}}},
		})
	}
	deleteAll := command(machine.DeleteRange, &pb.DeleteRangeRequest{Key: []byte{0}, RangeEnd: []byte{0}})
	h.Entry(put("a", ""), txn(1), txn(2), deleteAll, deleteAll, put("", "rejected"))
	h.Entry(command(machine.LeaseGrant, &pb.LeaseGrantRequest{ID: 7, TTL: 60}), command(machine.Put, &pb.PutRequest{Key: []byte("held"), Lease: 7}),
		machine.Command{Kind: machine.LeaseExpire, Body: machine.EncodeLeaseExpire(1, []int64{7})})
	h.Entry(machine.Command{Kind: machine.SetQuota, Body: machine.PrefixQuota{Prefix: "/q/", Limit: machine.Amount{Bytes: -1, Keys: 5}}.Encode()})
	for _, r := range []*pb.InternalRaftRequest{
		{AuthUserAdd: &pb.AuthUserAddRequest{Name: "alice", HashedPassword: "c2VjcmV0"}},
		{AuthUserChangePassword: &pb.AuthUserChangePasswordRequest{Name: "alice", HashedPassword: "c2VjcmV0"}},
		{AuthRoleAdd: &pb.AuthRoleAddRequest{Name: "dev"}},
		{AuthUserGrantRole: &pb.AuthUserGrantRoleRequest{User: "alice", Role: "dev"}},
		{AuthRoleGrantPermission: &pb.AuthRoleGrantPermissionRequest{Name: "dev", Perm: &authpb.Permission{Key: []byte("a"), RangeEnd: []byte("b")}}},
	} {
		h.Entry(command(machine.AuthChange, r))
	}
	h.ChangeMembers(membership.Change{Op: membership.AddLearner, Member: membership.Member{ID: 0xb, PeerURLs: []string{"http://b:1"}}})
	h.Segment()

	var got strings.Builder
	_, err := Log(t.Context(), h.Vault, LogOptions{Change: func(c Change) error {
		fmt.Fprintf(&got, "%d %s|%s|", c.Revision, c.Action, c.Detail)
		for _, e := range c.Events {
			fmt.Fprintf(&got, "%s%s", map[bool]string{false: "+", true: "-"}[e.Delete], e.KV.Key())
		}
		return got.WriteByte('\n')
	}})
	const want = `2 put||+a
3 txn|then|+yes
4 txn|else|+no
5 delete||-a-no-yes
5 lease grant|0000000000000007 ttl 60s|
6 put||+held
7 lease expire|0000000000000007|-held
7 quota set|/q/ bytes unlimited keys 5|
7 user add|alice|
7 user change-password|alice|
7 role add|dev|
7 user grant-role|alice dev|
7 role grant-permission|dev read ["a", "b")|
7 member add-learner|b http://b:1|
`
	if err != nil || got.String() != want {
		t.Errorf("got %v and\n%swant\n%s", err, &got, want)
	}
}

func TestLogOmitsTheDigestsOfTokensAndKeys(t *testing.T) {
	secret := enroll.Digest("0123456789abcdef0123456789abcdef")
	for want, c := range map[string]auth.Change{
		"token create t1 for agent":                {CreateToken: &auth.NewToken{Grant: enroll.Grant{ID: "t1", Kind: enroll.Agent, Secret: secret}}},
		"identity enroll agent:web1 with token t1": {Redeem: &auth.Redemption{Token: "t1", Kind: enroll.Agent, Name: "web1", Secret: secret, Key: secret}},
		"identity revoke agent:web1":               {Revoke: "agent:web1"},
	} {
		if d := describe.Enrollment(&c); d.Action+" "+d.Detail != want {
			t.Errorf("got %q %q, want %q", d.Action, d.Detail, want)
		}
	}
}

// outline returns the revisions in a log and the first word of each break, and the breaks in full.
func outline(t *testing.T, h *replaytest.History, since, until moment.Moment) (short, breaks string, err error) {
	_, err = Log(t.Context(), h.Vault, LogOptions{
		Since: since, Until: until,
		Change: func(c Change) error { short += fmt.Sprint(c.Revision, " "); return nil },
		Break: func(text string) error {
			short, breaks = short+strings.Fields(text)[0]+" ", breaks+text+"\n"
			return nil
		},
	})
	return strings.TrimSpace(short), breaks, err
}

func TestLogKeepsToItsLimitsAndNamesGaps(t *testing.T) {
	h, bases, segments := chains(t, 2)
	h.Entry(put("lost", ""), put("lost", ""))
	h.NewTimeline()
	h.Base()
	h.Entry(put("c", ""), put("d", ""))
	h.Segment()
	for _, c := range []struct {
		since, until moment.Moment
		want         string
	}{
		{revision(7), revision(9), "7 8 9"},
		{instant(segments[2].Time), instant(segments[3].Time), "7 8 9"},
		{revision(12), newest, "12 13 gap 16 17"},
		{revision(12), revision(13), "12 13"},
		{revision(13), revision(14), "13 gap"},
		{revision(14), revision(16), "gap 16"},
		{revision(99), newest, "the"},
		{revision(16), revision(99), "16 17"},
		{instant(bases[0].Time - int64(time.Hour)), revision(3), "the 2 3"},
	} {
		if got, _, err := outline(t, h, c.since, c.until); got != c.want || err != nil {
			t.Errorf("from %v to %v: got %q, %v; want %q", c.since, c.until, got, err, c.want)
		}
	}
}

func TestLogContinuesAfterDamageAndThenFails(t *testing.T) {
	h, _, segments := chains(t, 3)
	h.Damage(segments[1].Name())
	h.Remove(segments[4].Name())
	got, breaks, err := outline(t, h, newest, newest)
	if want := "2 3 gap 8 9 gap 14 15 16 17 18 19"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
	wantText(t, breaks, segments[1].Name(), "segments are missing")
	wantError(t, err, archive.ErrDamaged, segments[1].Name(), "entries 11 to 12 are missing")
	if got, _, err := outline(t, h, revision(18), newest); got != "18 19" || err != nil {
		t.Errorf("after the damage: got %q, %v", got, err)
	}
}

func TestLogEndsAtTheCallersError(t *testing.T) {
	h, _, _ := chains(t, 2)
	calls := 0
	_, err := Log(t.Context(), h.Vault, LogOptions{Change: func(Change) error { calls++; return fs.ErrNotExist }})
	if calls != 1 || !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("got %d calls and %v", calls, err)
	}
}

func TestLogUntilARevisionIncludesAllThatSharesIt(t *testing.T) {
	h, _, _ := chains(t, 1)
	h.Entry(command(machine.AuthChange, &pb.InternalRaftRequest{AuthRoleAdd: &pb.AuthRoleAddRequest{Name: "dev"}}), put("c", ""))
	h.Segment()
	if got, _, err := outline(t, h, revision(7), revision(7)); got != "7 7" || err != nil {
		t.Errorf("got %q, %v", got, err)
	}
}

func TestLogSuggestsHowToSkipAnOlderKey(t *testing.T) {
	h, bases, _ := chains(t, 2)
	lock(t, h, bases[0].Name())
	since := instant(bases[1].Time + 1)
	_, _, err := outline(t, h, newest, newest)
	wantText(t, fmt.Sprint(err), "--since "+moment.Format(since.Time))
	if got, _, err := outline(t, h, since, newest); got != "8 9 10 11 12 13" || err != nil {
		t.Errorf("got %q, %v", got, err)
	}
}
