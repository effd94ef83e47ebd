package keysync

import (
	"encoding/json"
	"fmt"
	"strings"

	"github.com/musterhq/muster/dnsserver/records"
	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/sdk"
)

// checkRecords refuses changes that would store one of Muster's own records in a form that its readers ignore.
func (p *Plan) checkRecords() error {
	ignored := Warning{Kind: UnknownFields}
	for _, c := range p.Changes {
		if c.Action == Delete || strings.HasSuffix(c.Key, "/") { // a v2 directory
			continue
		}
		err := checkRecord(c.Key, c.New)
		if err == nil && strings.HasPrefix(c.Key, keyspace.Services) {
			err = checkFieldNames(c, &ignored)
		}
		// Other programs store DNS records too, so only a working one is protected.
		if err != nil && (!strings.HasPrefix(c.Key, records.Prefix) || checkRecord(c.Key, c.Old) == nil) {
			return refuse(sdk.ErrInvalid, "%s is not a valid record: %v; correct it in the file", Display(c.Key), err)
		}
	}
	if ignored.Count > 0 {
		p.Warnings = append(p.Warnings, ignored)
	}
	return nil
}

func checkRecord(key string, value []byte) error {
	kind, ref, err := registry.ParseKey(key)
	switch {
	case err != nil:
	case kind == registry.KindService:
		var s registry.Service
		if s, err = registry.DecodeService(ref.NS, ref.Svc, value); err == nil {
			err = s.Validate()
		}
	case kind == registry.KindInstance:
		_, err = registry.DecodeInstance(ref, value)
	case kind == registry.KindHealth:
		_, err = registry.DecodeHealth(ref, value)
	case kind == registry.KindOverride, kind == registry.KindNodeOverride:
		_, err = registry.DecodeOverride(ref, value)
	case strings.HasPrefix(key, keyspace.Addresses):
		_, err = hostrecord.Decode[hostrecord.Address](value)
	case strings.HasPrefix(key, keyspace.Hosts):
		_, err = hostrecord.Decode[hostrecord.Host](value)
	case strings.HasPrefix(key, keyspace.Vanished):
		_, err = hostrecord.Decode[hostrecord.Vanished](value)
	case key == keyspace.DataCentre+"name":
		_, err = registry.ParseDC(string(value))
	case strings.HasPrefix(key, records.Prefix):
		_, err = records.Decode(key, value)
	}
	return err
}

// checkFieldNames refuses a policy that trades a field for an unknown one, as a misspelling does. An unknown
// field alone may come from a later release, and is only added to the warning.
func checkFieldNames(c Change, ignored *Warning) error {
	fields := func(value []byte) (byName map[string]json.RawMessage) {
		_ = json.Unmarshal(value, &byName) // a missing record has no fields
		return byName
	}
	_, ref, _ := registry.ParseKey(c.Key) // checkRecord has accepted the key and the value
	policy, _ := registry.DecodeService(ref.NS, ref.Svc, c.New)
	var unknown registry.Service
	unknown.KeepUnknown(&policy)

	before, after := fields(c.Old), fields(c.New)
	for gained := range fields(unknown.Encode()) {
		if before[gained] != nil {
			continue
		}
		ignored.add(gained)
		for lost := range before {
			if after[lost] == nil {
				return fmt.Errorf("it has the unknown field %.40q, and lacks %.40q", gained, lost)
			}
		}
	}
	return nil
}
