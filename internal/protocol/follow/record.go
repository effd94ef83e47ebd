package follow

import (
	"github.com/cespare/xxhash/v2"

	"github.com/musterhq/muster/internal/base/pbwire"
)

// RecordKind is the type of a record.
type RecordKind uint8

// The kinds of records. Each comment names the fields that are set, besides Kind and DC.
const (
	// Policy is a service's policy: NS, Svc, Value (for registry.DecodeService) and PolicyRev.
	Policy RecordKind = iota + 1
	// Instance is an instance or a worker: NS, Svc, ID, Value (for registry.DecodeInstance),
	// Health, Override, Lease, Suspect, Early, Registered, Suspected, Serving, Addr, Details and
	// Rev. The endpoints of an instance in another data centre already have its "wan" address.
	Instance
	// Host is the result of catalog.Snapshot.Host: ID (the node), Addr, Lost and Details.
	Host
	// Namespace is a namespace that has services: NS.
	Namespace
	// Alias is one service's claim to an alias: NS, Svc, ID (the alias) and PolicyRev. The claim
	// with the lowest PolicyRev holds the alias.
	Alias
	// Name is a service that exists: NS, Svc and Value (a catalog.ServiceSummary in JSON).
	Name
	// Kept is an expired instance that may still get traffic: NS, Svc, ID and Value (for kept.Decode).
	Kept
)

// A Key identifies a record within a topic. DC is empty for the local data centre.
type Key struct {
	Kind            RecordKind
	DC, NS, Svc, ID string
}

// A Record is one element of a topic. The byte slices of a decoded record alias the input.
type Record struct {
	Key
	// Value, Health and Override are in the stored form. Health and Override are empty if there is
	// none. Override is the effective override, of the instance or its node.
	Value, Health, Override []byte
	Lease                   int64
	Suspect                 bool
	// Early is set with Suspect while the lease has not expired. Registered and Suspected are the
	// revisions at which the instance was created and became suspect. Digests do not cover
	// Registered, and must equal those in stored files and of the previous release.
	Early                 bool
	Registered, Suspected int64
	// Serving takes the service's other instances and its protect threshold into account.
	Serving bool
	// Addr is the address of the host, or of the instance's host. It is empty if it is unknown.
	Addr string
	Lost bool
	// Details holds the hostrecord.Details of the same host as Addr, encoded.
	Details []byte
	// PolicyRev is the revision of the service's policy.
	PolicyRev int64
	// Rev is the revision of the instance's last change. It may differ between members, so digests
	// do not cover it.
	Rev int64
}

// The field numbers of keys and records.
const (
	recordKind = iota + 1
	recordDC
	recordNS
	recordSvc
	recordID
	recordValue
	recordHealth
	recordOverride
	recordLease
	recordSuspect
	recordServing
	recordAddr
	recordLost
	recordPolicyRev
	recordRev
	recordDetails
	recordEarly
	recordRegistered
	recordSuspected
)

// EmptyDigest is the digest of a topic without records. The digest of any other topic is the sum,
// modulo 2⁶⁴, of EmptyDigest and the hashes of its records; see [Record.Append]. A change to one
// record therefore updates the digest in constant time.
const EmptyDigest uint64 = 0x9e3779b97f4a7c15

func (k *Key) append(b []byte) []byte {
	b = pbwire.AppendInt(b, recordKind, uint64(k.Kind))
	b = appendString(b, recordDC, k.DC)
	b = appendString(b, recordNS, k.NS)
	b = appendString(b, recordSvc, k.Svc)
	return appendString(b, recordID, k.ID)
}

// Append appends the encoding of r to b. It also returns the hash of r's content.
func (r *Record) Append(b []byte) (_ []byte, hash uint64) {
	start := len(b)
	b = r.append(b)
	b = appendString(b, recordValue, r.Value)
	b = appendString(b, recordHealth, r.Health)
	b = appendString(b, recordOverride, r.Override)
	b = pbwire.AppendInt(b, recordLease, r.Lease)
	b = pbwire.AppendBool(b, recordSuspect, r.Suspect)
	b = pbwire.AppendBool(b, recordServing, r.Serving)
	b = appendString(b, recordAddr, r.Addr)
	b = pbwire.AppendBool(b, recordLost, r.Lost)
	b = pbwire.AppendInt(b, recordPolicyRev, r.PolicyRev)
	b = appendString(b, recordDetails, r.Details)
	b = pbwire.AppendBool(b, recordEarly, r.Early)
	b = pbwire.AppendInt(b, recordSuspected, r.Suspected)
	hash = xxhash.Sum64(b[start:])
	b = pbwire.AppendInt(b, recordRegistered, r.Registered)
	return pbwire.AppendInt(b, recordRev, r.Rev), hash
}

// DecodeRecord decodes the result of [Record.Append].
func DecodeRecord(b []byte) (r Record, err error) {
	err = eachField(b, func(f pbwire.Field) error {
		switch f.Num {
		case recordKind:
			r.Kind = enum[RecordKind](f.Uint)
		case recordDC:
			r.DC = string(f.Bytes)
		case recordNS:
			r.NS = string(f.Bytes)
		case recordSvc:
			r.Svc = string(f.Bytes)
		case recordID:
			r.ID = string(f.Bytes)
		case recordValue:
			r.Value = f.Bytes
		case recordHealth:
			r.Health = f.Bytes
		case recordOverride:
			r.Override = f.Bytes
		case recordLease:
			r.Lease = int64(f.Uint)
		case recordSuspect:
			r.Suspect = f.Uint != 0
		case recordServing:
			r.Serving = f.Uint != 0
		case recordAddr:
			r.Addr = string(f.Bytes)
		case recordLost:
			r.Lost = f.Uint != 0
		case recordPolicyRev:
			r.PolicyRev = int64(f.Uint)
		case recordDetails:
			r.Details = f.Bytes
		case recordEarly:
			r.Early = f.Uint != 0
		case recordRegistered:
			r.Registered = int64(f.Uint)
		case recordSuspected:
			r.Suspected = int64(f.Uint)
		case recordRev:
			r.Rev = int64(f.Uint)
		}
		return nil
	})
	return r, err
}
