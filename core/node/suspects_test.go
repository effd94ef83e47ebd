package node

import (
	"fmt"
	"math/rand/v2"
	"testing"
	"testing/cryptotest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/core/lease"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/internal/base/simbug"
	"github.com/musterhq/muster/internal/testutil/modeltest"
)

const (
	hostTTL  = 4 * time.Second
	keepTime = 20 * time.Second
)

type hostState string

const (
	hostGone    hostState = "gone"
	hostAlive   hostState = "alive"
	hostSuspect hostState = "suspect"
)

// host owns a lease with registrations, and perhaps a health key or a lock.
type host struct {
	lease            int64
	registrations    int
	locks, hasHealth bool
	silent           bool
	state            hostState
}

// A fleet is a model of a cluster's hosts and their leases. It tracks which leases are suspect
// (expired but retained). Each step of a test run is an outage of some hosts.
type fleet struct {
	*trio
	h     *modeltest.History
	hosts []*host
	lost  []lease.Loss
}

func (o *host) key(prefix string, i int) []byte {
	return fmt.Appendf(nil, "%s/%d/%d", prefix, o.lease, i)
}

func (f *fleet) register(rng *rand.Rand) {
	o := &host{lease: int64(f.nextID()), registrations: 1 + rng.IntN(3), locks: rng.IntN(6) == 0, hasHealth: rng.IntN(2) == 0, state: hostAlive}
	f.h.Logf("%v: a host registers: %+v", f.now, *o)
	f.grant(o.lease, int64(hostTTL/time.Second))
	for i := range o.registrations {
		f.do(machine.Put, &pb.PutRequest{Key: o.key("instance", i), Lease: o.lease})
	}
	if o.hasHealth {
		f.do(machine.Put, &pb.PutRequest{Key: o.key("health", 0), Lease: o.lease})
	}
	if o.locks {
		f.do(machine.Put, &pb.PutRequest{Key: o.key("lock", 0), Lease: o.lease})
	}
	f.hosts = append(f.hosts, o)
}

func (f *fleet) in(state hostState) (hosts []*host) {
	for _, o := range f.hosts {
		if o.state == state {
			hosts = append(hosts, o)
		}
	}
	return hosts
}

func (f *fleet) renewAll() {
	for _, o := range f.in(hostAlive) {
		if !o.silent {
			f.renew(2, o.lease)
		}
	}
	f.settle()
}

// pass advances time by d. Hosts that are not in an outage renew their leases every second.
func (f *fleet) pass(d time.Duration) {
	for end := f.now + d; f.now < end; {
		f.tick()
		if f.now%time.Second == 0 {
			f.renewAll()
		}
	}
}

// agreeAfter advances time by d and then compares every member's leases, suspect markers and alarm
// with the model.
func (f *fleet) agreeAfter(d time.Duration) error {
	f.pass(d)
	for id, v := range f.views {
		for _, o := range f.hosts {
			got := hostAlive
			if l, ok := v.Leases.Lookup(o.lease); !ok {
				got = hostGone
			} else if l.Suspect != 0 {
				got = hostSuspect
			}
			if _, marked := v.KV.Get(fmt.Appendf(nil, "suspect/%016x", o.lease)); got != o.state || marked != (got == hostSuspect) {
				return fmt.Errorf("%v: on member %d lease %d is %s (marked: %t), want %s", f.now, id, o.lease, got, marked, o.state)
			}
		}
		if n := len(f.in(hostSuspect)); v.HasAlarm(machine.AlarmSuspect) != (n > 0) {
			return fmt.Errorf("%v: the alarm of member %d is wrong for %d suspects", f.now, id, n)
		}
	}
	return nil
}

// runOut updates the model when the leases of hosts that stopped renewing expire. A lease that
// holds a lock is always revoked. The other expired leases form a group with those that expired in
// the last minute. They are retained if the group has at least two leases, at least three
// registrations, and more than 30% of all registrations.
func (f *fleet) runOut() {
	risk, owners, total := 0, 0, 0
	for _, l := range f.lost {
		if f.now-l.At <= time.Minute {
			risk, owners, total = risk+l.Registrations, owners+1, total+l.Registrations
		}
	}
	for _, o := range f.in(hostAlive) {
		total += o.registrations
		if o.silent && !o.locks {
			risk, owners = risk+o.registrations, owners+1
		}
	}
	for _, o := range f.in(hostAlive) {
		switch {
		case !o.silent:
		case o.locks:
			o.state = hostGone
		case risk >= 3 && owners >= 2 && float64(risk) > 0.3*float64(total):
			o.state = hostSuspect
		default:
			o.state = hostGone
			f.lost = append(f.lost, lease.Loss{At: f.now, Registrations: o.registrations})
		}
	}
}

// recover picks an outcome for each host whose expired lease was retained: the host resumes
// renewing, moves some or all of its registrations to a new lease, or stays silent.
func (f *fleet) recover(rng *rand.Rand) {
	for _, o := range f.in(hostSuspect) {
		switch rng.IntN(3) {
		case 0:
			f.h.Logf("%v: %d is renewed again", f.now, o.lease)
			o.silent, o.state = false, hostAlive
		case 1:
			left := rng.IntN(o.registrations)
			f.h.Logf("%v: %d keeps %d registrations", f.now, o.lease, left)
			f.do(machine.DeleteRange, &pb.DeleteRangeRequest{Key: o.key("health", 0)})
			f.do(machine.DeleteRange, &pb.DeleteRangeRequest{Key: o.key("instance", left), RangeEnd: o.key("instance", o.registrations)})
			if left == 0 {
				o.state = hostGone
			}
		}
	}
	f.renewAll()
}

// depose cuts member 1 off from the others, so that its next proposals are lost, and later makes it
// the leader again.
func (f *fleet) depose() {
	f.h.Logf("%v: the leader is cut off", f.now)
	f.lose = func(from uint64, e Envelope) bool { return from == 1 || e.To == 1 }
	for f.steps[2].Leader() <= 1 {
		f.pass(time.Second)
	}
	f.lose = func(uint64, Envelope) bool { return false }
	f.pass(time.Second)
	f.steps[f.steps[2].Leader()].TransferLeader(1)
}

func (f *fleet) outage(rng *rand.Rand) error {
	for want := 3 + rng.IntN(8); len(f.in(hostAlive)) < want; {
		f.register(rng)
	}
	f.pass(recountInterval)
	share := 1 + rng.IntN(3)
	for _, o := range f.in(hostAlive) {
		if o.silent = rng.IntN(5) < share; o.silent {
			f.h.Logf("%v: %d falls silent", f.now, o.lease)
		}
	}
	if err := f.agreeAfter(hostTTL - time.Second); err != nil {
		return err
	}
	f.runOut()
	end := f.now + time.Second + keepTime
	if err := f.agreeAfter(2 * time.Second); err != nil || len(f.in(hostSuspect)) == 0 {
		return err
	}
	f.recover(rng)
	rest := time.Second
	if rng.IntN(4) == 0 {
		f.depose()
		// The leader's lease clock was paused. Wait long enough that the check for mass expiries no
		// longer counts any earlier expiry.
		rest = time.Minute
	}
	for _, at := range []time.Duration{f.now + 2*time.Second, end - keepTime/4 - time.Second} {
		if err := f.agreeAfter(at - f.now); err != nil {
			return err
		}
	}
	for _, o := range f.in(hostSuspect) {
		o.state = hostGone
	}
	defer f.pass(rest)
	return f.agreeAfter(end + time.Second - f.now)
}

func playSuspects(t *testing.T, h *modeltest.History) error {
	cryptotest.SetGlobalRandom(t, 1) // seeds raft's election timeouts
	f := &fleet{h: h, trio: newGroup(t, 3, func(c *StepperConfig) {
		c.Suspects = SuspectConfig{
			Below: []string{"instance/", "health/"}, Mark: "suspect/", Keep: keepTime,
			Share: 0.3, Least: 3, Owners: 2,
		}
	})}
	for s, more := h.Next(); more; s, more = h.Next() {
		if err := f.outage(rand.New(rand.NewChaCha8([32]byte{s[0], s[1], s[2], s[3]}))); err != nil {
			return err
		}
	}
	return nil
}

func TestSuspicionBeginsAndEndsAsTheModelSays(t *testing.T) {
	modeltest.Check(t, modeltest.Size{Steps: 8, Runs: 10}, playSuspects, simbug.KeepsLocks, simbug.RenewSuspect, simbug.TrustStuck)
}
