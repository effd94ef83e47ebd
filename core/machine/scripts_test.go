package machine_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/cockroachdb/datadriven"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/encoding/prototext"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/core/lease"
	"github.com/musterhq/muster/core/machine"
)

// Each script drives one machine. A block names a command kind, and each of its lines is a request
// in protobuf text format. The output is the response with its header revision, or the error.
func TestMachineScripts(t *testing.T) {
	datadriven.Walk(t, "testdata/scripts", func(t *testing.T, path string) {
		var r *rig
		datadriven.RunTest(t, path, func(t *testing.T, d *datadriven.TestData) string {
			switch d.Cmd {
			case "new":
				var s machine.Settings
				if d.HasArg("quota") {
					d.ScanArgs(t, "quota", &s.Quota)
				}
				r = newRig(t, machine.Config{Settings: s})
				return ""
			case "term":
				var term int
				d.ScanArgs(t, "is", &term)
				r.term = uint64(term)
				return ""
			case "expire":
				var term, id int64
				d.ScanArgs(t, "term", &term)
				d.ScanArgs(t, "id", &id)
				return outcome(r.apply(machine.LeaseExpire, machine.EncodeLeaseExpire(uint64(term), []int64{id})), nil)
			case "settings":
				var s machine.Settings
				d.ScanArgs(t, "quota", &s.Quota)
				return outcome(r.apply(machine.SetSettings, s.Encode()), nil)
			case "restart":
				m, err := machine.Restore(machine.Config{}, dump(t, r.m.Publish()))
				if err != nil {
					t.Fatal(err)
				}
				r.m = m
				return ""
			case "effects":
				var b strings.Builder
				for _, e := range r.m.TakeLeaseEffects() {
					fmt.Fprintf(&b, "%+v\n", e)
				}
				return b.String()
			case "events":
				var b strings.Builder
				for _, e := range r.m.TakeEvents() {
					what := "put"
					if e.Delete {
						what = "delete"
					}
					fmt.Fprintf(&b, "%d %s %s\n", e.Rev, what, e.KV.Key())
				}
				return b.String()
			case "leases":
				var b strings.Builder
				v := r.m.Publish()
				v.Leases.Each(func(l lease.Lease) bool {
					fmt.Fprintf(&b, "%d ttl %d remaining %d keys %q\n", l.ID, l.TTL, l.Remaining, v.Leases.Keys(l.ID))
					return true
				})
				return b.String()
			case "as":
				// Set or clear the user. The argument "old" simulates a login from before the last
				// auth change.
				r.user, r.rev = "", r.m.Publish().Auth.Revision
				if len(d.CmdArgs) > 0 {
					r.user = d.CmdArgs[0].Key
				}
				if d.HasArg("old") {
					r.rev--
				}
				return ""
			case "users":
				var b strings.Builder
				s := r.m.Publish().Auth
				fmt.Fprintf(&b, "enabled %v revision %d\n", s.Enabled, s.Revision)
				for _, u := range s.Users() {
					fmt.Fprintf(&b, "user %s roles %v password %q\n", u.Name, u.Roles, u.Password)
				}
				for _, role := range s.Roles() {
					fmt.Fprintf(&b, "role %s", role.Name)
					for _, p := range role.KeyPermission {
						fmt.Fprintf(&b, " %v %q %q", p.PermType, p.Key, p.RangeEnd)
					}
					fmt.Fprintln(&b)
				}
				return b.String()
			case "alarms":
				return fmt.Sprintln(r.m.Publish().Alarms)
			}
			kinds := map[string]struct {
				kind      machine.Kind
				req, resp proto.Message
			}{
				"put":     {machine.Put, &pb.PutRequest{}, &pb.PutResponse{}},
				"delete":  {machine.DeleteRange, &pb.DeleteRangeRequest{}, &pb.DeleteRangeResponse{}},
				"txn":     {machine.Txn, &pb.TxnRequest{}, &pb.TxnResponse{}},
				"compact": {machine.Compact, &pb.CompactionRequest{}, &pb.CompactionResponse{}},
				"grant":   {machine.LeaseGrant, &pb.LeaseGrantRequest{}, &pb.LeaseGrantResponse{}},
				"revoke":  {machine.LeaseRevoke, &pb.LeaseRevokeRequest{}, &pb.LeaseRevokeResponse{}},
				"auth":    {machine.AuthChange, &pb.InternalRaftRequest{}, &pb.AuthStatusResponse{}},
				"alarm":   {machine.Alarm, &pb.AlarmRequest{}, &pb.AlarmResponse{}},
			}
			k, ok := kinds[d.Cmd]
			if !ok {
				t.Fatalf("%s: unknown command %s", d.Pos, d.Cmd)
			}
			var out strings.Builder
			inputs := strings.Split(strings.TrimSpace(d.Input), "\n")
			if d.Cmd == "txn" {
				inputs = []string{d.Input}
			}
			for _, in := range inputs {
				req := proto.Clone(k.req)
				if err := prototext.Unmarshal([]byte(in), req); err != nil {
					t.Fatalf("%s: %v", d.Pos, err)
				}
				fmt.Fprintln(&out, outcome(r.apply(k.kind, marshal(t, req)), proto.Clone(k.resp)))
			}
			return out.String()
		})
	})
}

// outcome formats a result. It normalizes spacing, which prototext varies on purpose.
func outcome(res machine.Result, resp proto.Message) string {
	if res.Err != nil {
		return fmt.Sprintf("refused: %v", res.Err)
	}
	text := fmt.Sprintf("rev %d", res.Rev)
	if resp == nil {
		return text
	}
	if err := proto.Unmarshal(res.Body, resp); err != nil {
		return err.Error()
	}
	return strings.Join(append([]string{text}, strings.Fields(prototext.MarshalOptions{}.Format(resp))...), " ")
}
