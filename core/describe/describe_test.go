package describe

import (
	"math"
	"reflect"
	"slices"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/membership"
	"github.com/musterhq/muster/internal/identity/enroll"
)

func TestEachCommandIsDescribedOrRoutine(t *testing.T) {
	routine := []machine.Kind{
		machine.LeaseCheckpoint, machine.ClusterVersion, machine.MemberAttributes, machine.HashCheck,
		machine.HashVerdict,
		machine.SetSettings, machine.Noop, machine.RaiseLevel, machine.BeginHistory,
		machine.Authenticate, // the member that checks the password records the login
	}
	encode := func(m proto.Message) []byte {
		body, err := proto.Marshal(m)
		if err != nil {
			t.Fatal(err)
		}
		return body
	}
	quota := machine.PrefixQuota{Prefix: "/q/"}
	removal, err := membership.Change{Op: membership.Remove, Member: membership.Member{ID: 1}}.Marshal()
	if err != nil {
		t.Fatal(err)
	}
	bodies := map[machine.Kind][]byte{
		machine.Alarm:       encode(&pb.AlarmRequest{Action: pb.AlarmRequest_ACTIVATE}),
		machine.AuthChange:  encode(&pb.InternalRaftRequest{AuthEnable: &pb.AuthEnableRequest{}}),
		machine.Enrollment:  (&auth.Change{Revoke: "agent:h1"}).Encode(),
		machine.ConfChange:  removal,
		machine.SetQuota:    quota.Encode(),
		machine.RemoveQuota: quota.Encode(),
	}

	effects := Effects{ChangedKeys: true, Leases: []machine.LeaseEffect{{ID: 1}}}
	for kind := range machine.Kind(math.MaxUint8) {
		if kind.Since() == math.MaxUint8 { // no such kind
			continue
		}
		d := Command(machine.Command{Kind: kind, Body: bodies[kind]}, effects)
		if (d.Action == "") != slices.Contains(routine, kind) || (d.Kind != "") != IsAdministrative(kind) {
			t.Errorf("%v: got %+v; describe the command, or list it as routine", kind, d)
		}
	}
}

func TestEachChangeOfEnrollmentIsDescribedOrRoutine(t *testing.T) {
	routine := []string{"Report", "AddLoginKey", "Forget"}
	var c auth.Change
	for field, value := range reflect.ValueOf(&c).Elem().Fields() {
		c = auth.Change{}
		if value.Kind() == reflect.String {
			value.SetString("x")
		} else if value.Kind() == reflect.Pointer {
			value.Set(reflect.New(field.Type.Elem()))
		}
		if d := Enrollment(&c); (d.Action == "") != slices.Contains(routine, field.Name) {
			t.Errorf("%s: got %+v; describe the change, or list it as routine", field.Name, d)
		}
	}
}

func TestGrantToAHostGroupNamesItsRights(t *testing.T) {
	change := enroll.GroupChange{Name: "fleet", Grant: enroll.Rights{LocalRoles: []string{"support"}}}
	d := Enrollment(&auth.Change{Group: &change})
	if got, want := d.Action+" "+d.Detail, "host-group grant fleet local-roles=support"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}

	change.Grant = enroll.Rights{UnixUsers: []enroll.UnixUser{{Name: "www", Services: []string{"default/web"}}}}
	d = Enrollment(&auth.Change{Group: &change})
	if got, want := d.Action+" "+d.Detail, "host-group grant fleet unix-user=www services=default/web"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
