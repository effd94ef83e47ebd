package auth

import (
	"encoding/binary"

	"github.com/cespare/xxhash/v2"

	"github.com/musterhq/muster/internal/identity/enroll"
)

// The digests in this file are part of the state hash, which members of different releases compare.
// They do not use JSON, whose encoder may change between versions of Go. A new field must not change
// the digest of a record in which it is zero.

// total returns the digest of all tables. It is 0 if they were never changed.
func (e *enrollment) total() uint64 {
	if e.lastNumber == 0 && e.lastSerial == 0 {
		return e.sum
	}
	return e.sum + xxhash.Sum64(appendNumbers([]byte("counters"), uint64(e.lastNumber), e.lastSerial))
}

func identityDigest(id *enroll.Identity) uint64 {
	b := appendStrings([]byte("identity"), string(id.Kind), id.Name, string(id.Key), id.Token)
	b = appendStrings(appendStrings(b, id.Roles...), id.Services...)
	b = appendStrings(b, id.Former...)
	b = appendNumbers(b, uint64(id.Number), id.Generation, id.Fence)
	if id.Cutoff != 0 {
		b = appendNumbers(b, id.Cutoff)
	}
	if id.Reset {
		b = append(b, "reset"...)
	}
	b = appendLaterRights(b, &id.Rights)
	if id.Demoted != 0 {
		b = appendNumbers(append(b, "demoted"...), id.Demoted)
	}
	if id.Freed != 0 {
		b = appendNumbers(append(b, "freed"...), id.Freed)
	}
	return xxhash.Sum64(appendNumbers(b, id.Enrolled, id.Revoked, id.NotAfter))
}

func grantDigest(g *enroll.Grant) uint64 {
	b := appendStrings([]byte("token"), g.ID, string(g.Secret), string(g.Kind), g.Name, g.By)
	b = appendStrings(appendStrings(b, g.Roles...), g.Services...)
	b = appendNumbers(b, int64(g.Uses), int64(g.Used), g.Created, g.Expires, g.Revoked)
	b = appendAddresses(appendLaterRights(b, &g.Rights), g.Addresses)
	if g.Suspended {
		b = append(b, "suspended"...)
	}
	if g.Extended != 0 {
		b = appendNumbers(append(b, "extended"...), g.Extended)
	}
	return xxhash.Sum64(appendNumbers(b, g.Serial))
}

func groupDigest(g *enroll.Rights) uint64 {
	b := appendStrings(appendStrings([]byte("group"), g.Roles...), g.Services...)
	return xxhash.Sum64(appendLaterRights(b, g))
}

// appendLaterRights appends the fields of r that feature levels 4 and 7 added, unless they are zero.
func appendLaterRights(b []byte, r *enroll.Rights) []byte {
	if r.Group != "" || len(r.LocalRoles) > 0 || r.Ephemeral != 0 {
		b = appendStrings(append(b, "rights"...), r.Group)
		b = appendNumbers(appendStrings(b, r.LocalRoles...), int64(r.Ephemeral))
	}
	for _, u := range r.UnixUsers {
		b = appendStrings(append(b, "unix"...), u.Name)
		b = appendStrings(appendStrings(b, u.Roles...), u.Services...)
	}
	return b
}

func appendAddresses(b []byte, addresses []string) []byte {
	if len(addresses) == 0 {
		return b
	}
	return appendStrings(append(b, "addresses"...), addresses...)
}

func trustDigest(t *enroll.Trust) uint64 {
	if t == nil {
		return 0
	}
	return xxhash.Sum64(trustFields(t))
}

// trustFields returns an encoding that is equal for equal trusts. It is nil if t is nil.
func trustFields(t *enroll.Trust) []byte {
	if t == nil {
		return nil
	}
	b := appendStrings(appendStrings([]byte("trust"), t.Phase), t.Lineage...)
	b = appendNumbers(appendNumbers(b, t.Generation), t.Lifetime, t.Exported)
	for _, a := range t.Trusted() {
		b = appendStrings(appendStrings(b, a.Client, a.Peer), a.Exposed...)
	}
	if len(t.Replaced) > 0 {
		b = appendStrings(append(b, "replaced"...), t.Replaced...)
	}
	return append(appendAddresses(b, t.Addresses), t.AddressHistory...)
}

func appendStrings[S ~string | ~[]byte](b []byte, list ...S) []byte {
	b = binary.AppendUvarint(b, uint64(len(list)))
	for _, s := range list {
		b = append(binary.AppendUvarint(b, uint64(len(s))), s...)
	}
	return b
}

func appendNumbers[N int64 | uint64](b []byte, list ...N) []byte {
	for _, n := range list {
		b = binary.BigEndian.AppendUint64(b, uint64(n))
	}
	return b
}
