package sweep

import (
	"errors"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/sdk"
)

func (f *fixture) setQuota(bytes int64) {
	f.done(f.member.Node.Propose(f.Context(), machine.SetSettings, machine.Settings{Quota: bytes}.Encode(), "", 0))
}

// fillStore lowers the quota and raises the NOSPACE alarm.
func (f *fixture) fillStore() {
	f.setQuota(1)
	if _, err := f.client.Put(f.Context(), "k", nil); !errors.Is(err, sdk.ErrNoSpace) || !f.member.View().HasAlarm(pb.AlarmType_NOSPACE) {
		f.Fatalf("the store is not full: %v", err)
	}
}

// fillReserve fills the store and the part of the reserve that the sweep may use.
func (f *fixture) fillReserve() {
	f.fillStore()
	const size = keyspace.MaxReservePut / 2
	for range keyspace.ReserveSize(1) / 2 / size {
		f.done(f.client.Put(f.Context(), "/muster/v1/health/default/db/a", make([]byte, size)))
	}
}

func TestSweepRecordsLossesWhileTheStoreIsFull(t *testing.T) {
	testSweep(t, func(f *fixture) {
		f.record("h1", hostrecord.Host{Lease: f.lease()})
		f.register("web", "h2", f.lease())
		f.fillStore()
		f.expire()
		f.newLeader()
		f.wantKeys(hostrecord.HostPrefix, "h1 h2")
		f.wantKeys(hostrecord.VanishedPrefix, "web")
		if h, a := f.host("h1"), readRecord[hostrecord.Address](f, hostrecord.AddressKey("h1")); h.Lost.IsZero() || !a.Lost {
			f.Errorf("the host is not marked as lost: %+v, %+v", h, a)
		}
	})
}

func TestSweepPostponesPutsWhileTheReserveIsExhausted(t *testing.T) {
	testSweep(t, func(f *fixture) {
		lease := f.lease()
		f.record("h1", hostrecord.Host{Lease: lease})
		f.register("web", "h1", lease)
		f.record("ancient", hostrecord.Host{Left: time.Now().Add(-2 * hostrecord.Retention)})
		f.fillReserve()
		f.expire()
		expired, before := time.Now(), f.member.View().Index
		f.run(2 * retryAfter)
		if entries := f.member.View().Index - before; entries > 2*uint64(changeKinds) {
			f.Errorf("the sweep did not back off: the log grew by %d entries", entries)
		}
		f.wantKeys(hostrecord.HostPrefix, "h1")
		f.wantKeys(hostrecord.VanishedPrefix, "")
		f.setQuota(1 << 30)
		f.run(retryAfter + roundEvery)
		f.wantKeys(hostrecord.VanishedPrefix, "web")
		if expired.Sub(f.host("h1").Lost).Abs() > 3*time.Second {
			f.Errorf("lost at %v, want about %v", f.host("h1").Lost, expired)
		}
	})
}
