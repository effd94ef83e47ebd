package simtest

import (
	"fmt"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/core/machine"
)

const (
	itemID       = "7f-0000000000002-0123456789ab"
	claimKey     = "mail/held/work/1-2-max10/" + itemID
	releaseLevel = 3 // the last level at which consumers could not use the reserve
)

func (s *fullStore) txn(size int, want error, keys ...string) {
	req := &pb.TxnRequest{}
	for _, key := range keys {
		s.writes++
		req.Success = append(req.Success, putOp([]byte(key), fmt.Sprintf("%*d", size, s.writes), 0))
	}
	s.write(fmt.Sprint("a write of ", keys), machine.Txn, req, want)
}

// runScript runs script on three members with a small quota, which start at the given level.
func runScript(t *testing.T, level machine.Level, script func(*fullStore)) {
	shape := small()
	shape.checkpoints, shape.segmentBytes = 0, 256<<10
	w := prepare(t, Options{Seed: 7, Members: 3, Clients: -1, Watchers: -1, Duration: time.Second, shape: shape, script: func(w *World) {
		s := &fullStore{World: w, mode: killed}
		campaign(w)
		s.converge(level)
		script(s)
	}})
	w.noBreaks = true
	w.onMember = func(m *member) { m.cfg.Machine.Settings.Quota, m.cfg.Machine.Speaks = smallQuota, level }
	if err := w.run(); err != nil {
		t.Fatal(err)
	}
}

func TestConsumersUseTheirShareOfTheReserveAfterAnUpgrade(t *testing.T) {
	runScript(t, releaseLevel, func(s *fullStore) {
		s.put("fill", smallQuota-1<<10, nil)
		s.put("more", 4<<10, machine.ErrNoSpace)
		s.txn(8, machine.ErrNoSpace, claimKey) // also when the log is replayed after the upgrade
		for _, m := range s.members {
			m.runAs(machine.Latest)
		}
		s.converge(machine.Latest)
		s.txn(8, machine.ErrNoSpace, "mail/items/"+itemID, "mail/ready/"+itemID)
		s.txn(8, machine.ErrNoSpace, "app/ready/flag")
		s.txn(8, machine.ErrNoSpace, "mail/marks/without-lease")
		for range 5 { // each value takes a sixteenth of the reserve
			s.txn(largeValue, nil, "mail/dead/"+itemID)
		}
		s.txn(largeValue, machine.ErrNoSpace, "mail/held/time/ab/"+itemID)
		s.txn(largeValue, nil, claimKey)
		s.txn(largeValue, nil, "mail/ready/"+itemID)
		s.restart(s.members...)
		s.txn(largeValue, machine.ErrNoSpace, claimKey)
		s.record(nil)
		s.put(healthKey, largeValue, nil)
	})
}

func TestAPauseUsesTheReserveAfterAnUpgrade(t *testing.T) {
	const key = "mail/marks/paused"
	runScript(t, 5, func(s *fullStore) {
		s.put("fill", smallQuota-1<<10, nil)
		s.put("more", 4<<10, machine.ErrNoSpace)
		s.txn(8, machine.ErrNoSpace, key)
		for _, m := range s.members {
			m.runAs(machine.Latest)
		}
		s.converge(machine.Latest)
		for range 7 { // consumers use up their share
			s.txn(largeValue, nil, claimKey)
		}
		s.txn(largeValue, machine.ErrNoSpace, claimKey)
		for range 10 {
			s.txn(7<<10, nil, key)
		}
		s.txn(8<<10, machine.ErrNoSpace, key)
		s.txn(8, machine.ErrNoSpace, "mail/paused")
		s.txn(8, machine.ErrNoSpace, key, "mail/other")
		s.restart(s.members...)
		s.txn(8, nil, key)
	})
}

func TestATimerEndsOnTimeAlthoughLeadersCrash(t *testing.T) {
	runScript(t, machine.Latest, func(s *fullStore) {
		const id, ttl, crashes = 0xab, 60, 3
		due := s.now + ttl*time.Second
		s.leases.of(id).ttl = ttl * time.Second
		s.write("a grant", machine.LeaseGrant, &pb.LeaseGrantRequest{ID: id, TTL: ttl}, nil)
		s.write("a marker", machine.Put, &pb.PutRequest{Key: []byte("mail/marks/time/ab"), Lease: id}, nil)
		for range crashes {
			s.until(s.now + 15*time.Second)
			s.restart(s.leader())
		}
		s.until(due + crashes*5*time.Second)
		if ended := s.leases.of(id).endedAt; ended < due {
			s.fail("the timer ended at %v (0: not yet), but was due at %v", ended, due)
		}
	})
}
