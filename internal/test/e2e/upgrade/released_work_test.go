package upgrade

import (
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/test/e2e/harness"
)

// This file records and opens the samples of a job that has outlasted --min-hold, an item that has
// lost two workers, and a slow check. Release 0.9.0 added them to secureArchive.

const (
	slowHealthKey = keyspace.Health + "default/slow/h10-slow"
	slowConfig    = "endpoints: [" + plainMember + "]\nlease-ttl: 1h\nnode: {name: h10, addr: 10.0.0.10}\n" +
		"services: [{name: slow, ports: {http: 80}, checks: [{tcp: '" + plainMember + "', interval: 1m, fall: 3}]}]\n"
)

func (s *secureSite) recordWork() {
	m := s.plainServer("work")
	cl := harness.Connect(s.T, plainMember)

	s.write("h10/agent.yaml", slowConfig)
	h10 := s.agent("h10", "")
	s.awaitText(cl, slowHealthKey, "fail_seconds")
	h10.Kill()

	job := s.start("", plainCtl+"lock nightly --min-hold=1s --ttl=3600 -- sleep 600")
	s.awaitText(cl, "nightly/", keyspace.OverrunNonce)

	s.write("hang.sh", "echo started; sleep 600\n")
	s.run(plainCtl + "queue put jobs poison")
	for range 2 {
		worker := s.start("", plainCtl+"queue take jobs --ttl=2 -- sh hang.sh")
		worker.Await(s.T, harness.WaitTimeout, "started")
		worker.Kill()
	}
	// Only a consumer returns the items of lost sessions.
	worker := s.start("", plainCtl+"queue take jobs")
	s.awaitText(cl, "jobs/", "(2 in a row)")
	s.stop(m)
	worker.Kill()
	job.Kill()
}

func (s *secureSite) openWork() {
	m := s.plainServer("work")
	cl := harness.Connect(s.T, plainMember)

	ref := registry.Ref{NS: "default", Svc: "slow", ID: "h10-slow"}
	health, err := registry.DecodeHealth(ref, harness.Get(s.T, cl, slowHealthKey).Kvs[0].Value)
	if err != nil || health.FailSeconds["tcp"] < 180 {
		s.Errorf("the health of the slow check: got %+v, %v", health, err)
	}

	if n := harness.Get(s.T, cl, "nightly/", clientv3.WithPrefix()).Count; n != 2 {
		s.Errorf("the lock has %d keys, want those of its holder and the marker", n)
	}
	s.run(plainCtl+"explain lock nightly", "Waiting: 0.")

	s.write("report.sh", `echo "$MUSTER_ITEM, attempt $MUSTER_ITEM_ATTEMPT"`)
	s.run(plainCtl+"queue take jobs -- sh report.sh", "poison, attempt 3")
	s.stop(m)
}
