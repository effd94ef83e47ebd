package sweep

import (
	"testing"
	"time"

	"github.com/musterhq/muster/internal/keyspace/hostrecord"
)

func TestSweepKeepsExternalNodes(t *testing.T) {
	testSweep(t, func(f *fixture) {
		f.record("reused", hostrecord.Host{Left: hostrecord.Time(time.Now())})
		external := hostrecord.Encode(hostrecord.Address{Addr: "192.0.2.1", Details: &hostrecord.Details{External: true}})
		for _, node := range []string{"ext", "reused"} {
			f.done(f.client.Put(f.Context(), hostrecord.AddressKey(node), external))
		}
		f.done(f.client.Put(f.Context(), hostrecord.AddressKey("orphan"), hostrecord.Encode(hostrecord.Address{Addr: "192.0.2.2"})))
		f.run(time.Second)
		f.skew = hostrecord.Retention + time.Hour
		f.run(2 * time.Second)
		f.wantKeys(hostrecord.HostPrefix, "")
		f.wantKeys(hostrecord.AddressPrefix, "ext reused")
	})
}
