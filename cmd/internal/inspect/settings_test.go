package inspect

import (
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/musterhq/muster/internal/keyspace/configrecord"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/internal/testutil/slot"
)

func TestOnlyAValidAndOverdueOfferIsAbandoned(t *testing.T) {
	slot.Parallel(t)
	m := startMember(t)
	cluster := must.Get(m.Get(t.Context(), "k")).Header.ClusterId
	for key, change := range map[string]func(*configrecord.Offer){
		"abandoned":   func(*configrecord.Offer) {},
		"withdrawn":   func(o *configrecord.Offer) { o.Failure = "refused" },
		"long-pause":  func(o *configrecord.Offer) { o.Due = time.Now().Add(time.Hour).Unix() },
		"overwritten": func(o *configrecord.Offer) { o.Base-- },
		"restored":    func(o *configrecord.Offer) { o.Cluster++ },
	} {
		o := configrecord.Offer{Version: 1, Cluster: cluster, Base: m.put(key, "v"), Due: time.Now().Unix() - 600}
		change(&o)
		m.put(configrecord.OfferKey(key), string(o.Encode()))
	}

	var got []any
	for _, p := range get[Problems](m, "problems?kind=config_abandoned").Problems {
		got = append(got, string(p.Key), p.Remedy.Kind)
	}
	expect(t, "abandoned remedy.config_abandoned withdrawn remedy.config_withdrawing", got...)
	expect(t, "offering", get[settingPage](m, "config?key=long-pause").Rollout.State)
}

func TestAReadersErrorIsAsPrivateAsItsKey(t *testing.T) {
	slot.Parallel(t)
	m := startMember(t)
	lease := clientv3.WithLease(must.Get(m.Grant(t.Context(), 600)).ID)
	report := func(key string, r configrecord.Report) {
		r.Version = 1
		m.put(configrecord.ReportPrefix(key)+r.Host, string(r.Encode()), lease)
	}
	for _, key := range []string{"a/both", "a/records", "b/key"} {
		report(key, configrecord.Report{Host: "h1", Using: m.put(key, "secret")})
		report(key, configrecord.Report{Host: "h2", Using: 1, Error: "invalid: secret"})
	}
	report("a/refused", configrecord.Report{Host: "error", Using: m.put("a/refused", "v"), Refusal: "no"})
	root, ann := m.enableUsers("/muster/", "a/both", "b/", configrecord.Offers+"a/", configrecord.Reports+"a/")

	expect(t, "3", get[Problems](root, "problems?kind=config_rejected").Count)
	list := get[Problems](ann, "problems?kind=config_rejected")
	expect(t, "1 a/both", list.Count, string(list.Problems[0].Key))
	expect(t, "h2 reports: invalid: secret", list.Problems[0].Cause.Text)

	page := get[settingPage](ann, "config?key=a/both&limit=1")
	expect(t, "2 1 h2 earlier", page.Count, len(page.Readers), page.Readers[0].Host, page.Readers[0].Uses)
	page = get[settingPage](ann, "config?key=b/key")
	expect(t, "0 true", page.Count, page.Restricted)
	expect(t, "refused.permission", get[ErrorBody](ann, "config?key=a/records").Kind)
}

func TestADeletedSettingIsAProblemWhileAReaderUsesIt(t *testing.T) {
	slot.Parallel(t)
	m := startMember(t)
	lease := clientv3.WithLease(must.Get(m.Grant(t.Context(), 600)).ID)
	for key, r := range map[string]configrecord.Report{
		"used":    {Host: "h1", Program: "shop", Using: m.put("used", "v")},
		"kept":    {Using: m.put("kept", "v")},
		"exited":  {Using: m.put("exited", "v"), Exited: true},
		"awaited": {}, // by a template whose key never existed
	} {
		m.put(configrecord.ReportPrefix(key)+"1", string(r.Encode()), lease)
	}
	must.Get(m.Delete(t.Context(), "used"))
	must.Get(m.Delete(t.Context(), "exited"))

	list := get[Problems](m, "problems?kind=config_deleted")
	expect(t, "1 used", list.Count, string(list.Problems[0].Key))
	expect(t, "h1 shop keeps its last value.", list.Problems[0].Cause.Text)

	m.put("used", "again")
	expect(t, "0", get[Problems](m, "problems?kind=config_deleted").Count)
}
