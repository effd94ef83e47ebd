package sweep

import (
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
)

// An absenceRig is a state machine with the ephemeral host h, and a leader's view of its absence.
type absenceRig struct {
	t      *testing.T
	m      *machine.Machine
	index  uint64
	now    time.Time
	absent absences
	lease  int64
}

func newAbsenceRig(t *testing.T) *absenceRig {
	m, err := machine.New(machine.Config{})
	if err != nil {
		t.Fatal(err)
	}
	r := &absenceRig{t: t, m: m, now: time.Unix(1e9, 0)}
	id := &enroll.Identity{Kind: enroll.Agent, Name: "h", Key: enroll.Sum(nil), Ephemeral: time.Minute}
	r.apply(machine.Enrollment, (&auth.Change{Add: id}).Encode())
	r.lease, _ = keyspace.HostLeases(r.identity().Number)
	return r
}

func (r *absenceRig) identity() *enroll.Identity { return r.m.Publish().Auth.Identity("agent:h") }

func (r *absenceRig) apply(kind machine.Kind, body []byte) {
	r.t.Helper()
	r.index++
	c := machine.Command{Kind: kind, Time: r.now.UnixNano(), Body: body}
	if err := r.m.Apply(r.index, 1, c.AppendTo(nil), false).Err; err != nil {
		r.t.Fatal(err)
	}
	r.m.EndEntry(r.index, 1)
}

func (r *absenceRig) request(kind machine.Kind, req proto.Message) {
	r.t.Helper()
	body, err := proto.Marshal(req)
	if err != nil {
		r.t.Fatal(err)
	}
	r.apply(kind, body)
}

// run lets the leader work for the given time, with rounds that are step apart.
func (r *absenceRig) run(total, step time.Duration) {
	for end := r.now.Add(total); r.now.Before(end); r.now = r.now.Add(step) {
		for _, c := range r.absent.due(r.m.Publish(), r.now) {
			r.apply(machine.Enrollment, c.Encode())
		}
	}
}

func (r *absenceRig) want(freed bool, when string) {
	r.t.Helper()
	if got := r.identity().Freed != 0; got != freed {
		r.t.Fatalf("%s: freed = %t", when, got)
	}
}

func TestOnlyTimeWithoutALeaseAndWithALeaderFreesAName(t *testing.T) {
	r := newAbsenceRig(t)
	r.request(machine.LeaseGrant, &pb.LeaseGrantRequest{ID: r.lease, TTL: 30})
	r.run(time.Hour, time.Second)
	r.want(false, "with a lease")
	r.request(machine.LeaseRevoke, &pb.LeaseRevokeRequest{ID: r.lease})
	r.run(50*time.Second, time.Second)
	r.run(3*time.Hour, time.Hour)
	r.want(false, "after the leader was paused")
	r.absent = absences{}
	r.run(55*time.Second, time.Second)
	r.want(false, "after an election")
	r.run(10*time.Second, time.Second)
	r.want(true, "after a minute")

	r.run(hostrecord.Retention-time.Hour, time.Hour)
	r.want(true, "within the retention period")
	r.run(2*time.Hour, time.Hour)
	if r.identity() != nil {
		t.Errorf("after the retention period, the identity is %+v", r.identity())
	}
}

func TestTheHostRecordShowsDeparturesAndOlderLeases(t *testing.T) {
	r := newAbsenceRig(t)
	record := func(h hostrecord.Host) {
		r.request(machine.Put, &pb.PutRequest{Key: []byte(hostrecord.HostKey("h")), Value: hostrecord.Encode(h)})
	}
	record(hostrecord.Host{Left: r.now})
	r.run(30*time.Second, time.Second)
	r.want(false, "with the record of a predecessor")

	r.request(machine.LeaseGrant, &pb.LeaseGrantRequest{ID: 7, TTL: 30})
	record(hostrecord.Host{Lease: 7, Draining: true})
	r.run(time.Hour, time.Second)
	r.want(false, "with a lease from before the enrollment")
	r.request(machine.LeaseRevoke, &pb.LeaseRevokeRequest{ID: 7})
	r.run(time.Second, time.Second)
	r.want(true, "once the draining host's lease has ended")
}

func TestAFastLeaderForgetsNoHostEarly(t *testing.T) {
	r := newAbsenceRig(t)
	r.run(70*time.Second, time.Second)
	r.want(true, "after a minute")

	r.absent.skew = 2 * hostrecord.Retention
	r.now = r.now.Add(r.absent.skew)
	r.run(time.Minute, time.Second)
	if r.identity() == nil {
		t.Error("a fast leader forgot the host")
	}
}
