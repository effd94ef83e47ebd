package upgrade

import (
	"fmt"
	"strconv"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/internal/keyspace/configrecord"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/recipes/config"
	"github.com/musterhq/muster/sdk"
)

// This file records and opens the samples of a settings file, a rollout and an outage. Release
// 0.7.0 added them to secureArchive, and 0.8.0 an auditor, an offer's options, a sidecar and a drain.

const (
	plainCtl      = "ctl --endpoints=" + plainMember + " "
	sampleSetting = "app/rate"
	sidecarKey    = keyspace.Instances + "default/shop/b"
	drainKey      = hostrecord.DrainPrefix + "default/shop"
)

func (s *secureSite) recordSettingsFile() {
	s.admin("dns set printer.example.org A 10.0.0.9")
	s.admin("role add audit --for=auditor")
	s.write("settings.yaml", s.admin("settings", "for: auditor", "reports", "shop", "printer.example.org", "/app/"))
}

func (s *secureSite) openSettingsFile() { s.admin("apply settings.yaml --check") }

// recordRollout leaves a member that stopped during a rollout, and during a service's outage.
func (s *secureSite) recordRollout() {
	m := s.plainServer("rollout")
	cl := harness.Connect(s.T, plainMember)
	sidecar := s.recordDrainedSidecar(cl)

	// The leader's first search dates an outage by the journal, which ignores the samples' clock. That
	// search is over, because the drain has been recorded.
	s.run(plainCtl + "service set absent --min-healthy=1")
	cluster.Eventually(s.T, 2*time.Minute, time.Second, "the outage is recorded", func() bool {
		return harness.Get(s.T, cl, hostrecord.VanishedKey("default", "absent")).Count > 0
	})

	harness.Put(s.T, cl, sampleSetting, "1")
	client := harness.Must[*sdk.Client](s.T)(sdk.Open(s.Context(), sdk.Config{Endpoints: []string{plainMember}}))
	defer client.Close()
	reader, err := config.Open(s.Context(), config.Config[int]{Client: client, Key: sampleSetting})
	if err != nil {
		s.Fatal(err)
	}
	defer reader.Close()
	harness.Eventually(s.T, "the reader has joined", func() bool { return s.readReport(cl, 0).Using != 0 })
	stored := s.readReport(cl, 0).Using

	s.write("rate.json", "2")
	publisher := s.start("", plainCtl+"config publish "+sampleSetting+" rate.json --pause=10m "+
		"--service=shop --allow-exits --no-diff")
	harness.Eventually(s.T, "the reader uses the offer", func() bool { return s.readReport(cl, 0).Using != stored })
	publisher.Kill()
	s.write("rollout.revision", fmt.Sprint(harness.Get(s.T, cl, sampleSetting).Header.Revision))
	s.stop(sidecar)
	s.stop(m)
}

// recordDrainedSidecar starts a sidecar, and drains another instance while their service has its
// minimum.
func (s *secureSite) recordDrainedSidecar(cl *clientv3.Client) *harness.Process {
	sidecar := s.start("", "registrar run --endpoints="+plainMember+" --data-dir=sidecar --name=shop --id=b "+
		"--addr=127.0.0.1 --port=8080 --check=tcp:"+plainMember+" -- sleep 600")
	registerAt(s.T, "", &harness.Member{Client: plainMember}, "shop", "10.0.0.9", "1h")
	harness.Eventually(s.T, "the sidecar is healthy", func() bool {
		kvs := harness.Get(s.T, cl, sidecarKey).Kvs
		if len(kvs) == 0 {
			return false
		}
		in, err := registry.DecodeInstance(registry.Ref{NS: "default", Svc: "shop", ID: "b"}, kvs[0].Value)
		return err == nil && in.State == registry.StateUp
	})

	s.run(plainCtl + "service set shop --min-healthy=2")
	s.run(plainCtl + "service drain shop/a")
	harness.Eventually(s.T, "the drain is recorded", func() bool { return harness.Get(s.T, cl, drainKey).Count > 0 })
	return sidecar
}

func (s *secureSite) openDrainedSidecar(release string, cl *clientv3.Client, rev int64) {
	kv := harness.Get(s.T, cl, drainKey, clientv3.WithRev(rev)).Kvs[0]
	d, err := hostrecord.Decode[hostrecord.Drain](kv.Value)
	if err != nil || d.Healthy != 2 || d.Created == 0 || (len(d.Instances) == 1) != hasSuccessors(release) {
		s.Errorf("the record of the drain: got %+v, %v", d, err)
	}

	kv = harness.Get(s.T, cl, sidecarKey, clientv3.WithRev(rev)).Kvs[0]
	in, err := registry.DecodeInstance(registry.Ref{NS: "default", Svc: "shop", ID: "b"}, kv.Value)
	if err != nil || in.DNSTTLHint != 1 {
		s.Errorf("the sidecar's instance: got %+v, %v", in, err)
	}
}

// readReport returns the report of the setting's reader at a revision, or the zero Report.
func (s *secureSite) readReport(cl *clientv3.Client, rev int64) (report configrecord.Report) {
	reports := harness.Get(s.T, cl, configrecord.ReportPrefix(sampleSetting),
		clientv3.WithPrefix(), clientv3.WithRev(rev))
	if reports.Count > 0 {
		report, _ = configrecord.ParseReport(reports.Kvs[0].Value)
	}
	return report
}

func (s *secureSite) openRollout(release string) {
	m := s.plainServer("rollout")
	cl := harness.Connect(s.T, plainMember)
	// The records expire, so they are read at the recorded revision.
	rev := int64(harness.Must[int](s.T)(strconv.Atoi(s.read("rollout.revision"))))

	stored := harness.Get(s.T, cl, sampleSetting)
	kv := harness.Get(s.T, cl, configrecord.OfferKey(sampleSetting), clientv3.WithRev(rev)).Kvs[0]
	offer := configrecord.ParseOffer(kv.Value, kv.CreateRevision, kv.ModRevision)
	if !offer.ValidFor(stored.Header.ClusterId, stored.Kvs[0].ModRevision) || string(offer.Value) != "2" {
		s.Errorf("the offer: got %+v", offer)
	}
	if report := s.readReport(cl, rev); report.Using != offer.ID {
		s.Errorf("the report: got %+v, want one that uses revision %d", report, offer.ID)
	}
	if hasAuditors(release) {
		// Only 0.8.0 wrote a scope before the last pause.
		scoped := offer.Scope != nil && len(offer.Scope.Programs) == 1
		if !offer.HideErrors || offer.Exits == nil || scoped != (release == "25d697b") {
			s.Errorf("the offer's options: got %+v", offer)
		}
		s.openDrainedSidecar(release, cl, rev)
	}

	kv = harness.Get(s.T, cl, hostrecord.VanishedKey("default", "absent"), clientv3.WithRev(rev)).Kvs[0]
	if v, err := hostrecord.Decode[hostrecord.Vanished](kv.Value); err != nil || !v.Outage {
		s.Errorf("the record of the outage: got %+v, %v", v, err)
	}
	s.run(plainCtl+"service show absent -w json", `"min_healthy":1`)
	s.stop(m)
}
