package hosts

import (
	"testing"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/base/interval"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/sdk"
)

func TestExternalNodeIsUpWithoutRecordOrInstances(t *testing.T) {
	s := Source{Registry: catalog.FromRecords(1, nil).WithHosts([]sdk.KV{
		{Key: hostrecord.AddressKey("ext"), Value: hostrecord.Encode(hostrecord.Address{Addr: "192.0.2.1", Details: &hostrecord.Details{External: true}})},
		{Key: hostrecord.AddressKey("orphan"), Value: hostrecord.Encode(hostrecord.Address{Addr: "192.0.2.2"})},
	})}
	if list := s.List(); len(list) != 1 || list[0].Name != "ext" || list[0].State != hostrecord.Up || list[0].Address() != "192.0.2.1" {
		t.Errorf("hosts: %+v", list)
	}
	s.Readable = func(interval.Range) bool { return false }
	if list := s.List(); len(list) > 0 {
		t.Errorf("a caller without permission sees %+v", list)
	}
}
