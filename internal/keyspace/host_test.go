package keyspace_test

import (
	"math"
	"strings"
	"testing"

	"github.com/musterhq/muster/dnsserver/records"
	"github.com/musterhq/muster/internal/base/interval"
	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/linkstate"
)

func TestKeysMatchThePackagesThatDefineThem(t *testing.T) {
	h := &keyspace.Host{Node: "web", Services: []string{"*/*"}}
	reads, writes := interval.Union(h.Reads()...), interval.Union(h.Writes(interval.Union(interval.From(nil)))...)
	ref := registry.Ref{NS: "shop", Svc: "db", ID: "x"}
	for key, want := range map[string]string{ // r: read, w: write, g: governed
		ref.InstanceKey():                     "rg",
		ref.HealthKey():                       "rg",
		registry.Leased()[3] + "shop/db/x/1f": "rg",
		registry.NodeOverrideKey("web"):       "rg",
		hostrecord.HostKey("web"):             "rw",
		hostrecord.AddressKey("web"):          "rw",
		records.Prefix + "org/example":        "rw",
		ref.InstanceKey() + "/":               "r",
		ref.OverrideKey():                     "r",
		ref.NoteKey():                         "r",
		registry.ServiceKey("shop", "db"):     "r",
		registry.SuspectMark + "1f":           "r",
		registry.NodeOverrideKey("web-1"):     "r",
		hostrecord.AddressKey("web-1"):        "r",
		linkstate.NameKey:                     "r",
		linkstate.CursorKey("us"):             "r",
		hostrecord.HostKey("web-1"):           "",
		hostrecord.VanishedKey("shop", "db"):  "",
		linkstate.StateRoot("us"):             "",
		"/muster/other":                       "w",
	} {
		got := ""
		for i, ok := range []bool{reads.Contains([]byte(key)), writes.Contains([]byte(key)), h.Governs([]byte(key))} {
			if ok {
				got += "rwg"[i : i+1]
			}
		}
		if got != want {
			t.Errorf("%s: got %q, want %q", key, got, want)
		}
	}
}

func TestRefusalOfAServiceNamesTheAllowedOnes(t *testing.T) {
	h := &keyspace.Host{Node: "a", Services: []string{"default/web", "shop/*"}}
	for _, path := range []string{"default/web/x", "shop/db/x"} {
		if err := h.CheckKey([]byte("/muster/v1/inst/" + path)); err != nil {
			t.Errorf("%s: %v", path, err)
		}
	}
	for path, service := range map[string]string{"default/web-1/x": "web-1", "shops/web/x": "web.shops"} {
		err := h.CheckKey([]byte("/muster/v1/health/" + path))
		if err == nil || !strings.Contains(err.Error(), "only web, *.shop:") ||
			!strings.Contains(err.Error(), "--name a --services 'web,*.shop,"+service+"'`") {
			t.Errorf("%s: %v", path, err)
		}
	}
}

func TestLeaseIDsBelongToOneHost(t *testing.T) {
	for _, number := range []uint32{1, 2, math.MaxUint32} {
		h, other := &keyspace.Host{Number: number}, &keyspace.Host{Number: number - 1}
		for _, random := range []uint64{0, 0xfeff, 0xff00, 0xffff, math.MaxUint64} {
			for _, reserved := range []bool{false, true} {
				id := h.LeaseID(random, reserved)
				if id <= 0 || !h.Owns(id) || other.Owns(id) || keyspace.IsReservedHostLease(id) != reserved || keyspace.ClassOfLease(id) != keyspace.ClassNone {
					t.Errorf("number %d, random %x, reserved %t: got the ID %x", number, random, reserved, id)
				}
			}
		}
	}
}
