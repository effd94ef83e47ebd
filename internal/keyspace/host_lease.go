package keyspace

// The ID of a host's lease consists of hostLeaseTag (16 bits), the host's number (32 bits) and a
// serial number (16 bits). Serial numbers from firstReserved on may be granted in a full store.
const (
	hostLeaseTag  = 0x6d68
	firstReserved = 0xff00
)

// LeaseID returns one of the host's lease IDs, chosen by random. If reserved is set, the lease may
// be granted from the space above the store's quota; see [Class].
func (h *Host) LeaseID(random uint64, reserved bool) int64 {
	serial := random % firstReserved
	if reserved {
		serial = firstReserved + random%(1<<16-firstReserved)
	}
	first, _ := HostLeases(h.Number)
	return first | int64(serial)
}

// LeaseOwner returns the host's number in a lease ID, and false if the ID does not have that form.
// Clients may choose any ID, so the result means something only if an agent has that number.
func LeaseOwner(id int64) (number uint32, ok bool) { return uint32(id >> 16), id>>48 == hostLeaseTag }

// Owns reports whether id is one of the host's lease IDs.
func (h *Host) Owns(id int64) bool {
	number, ok := LeaseOwner(id)
	return ok && number == h.Number && h.Local == nil
}

// HostLeases returns the lowest and the highest lease ID of the host with the given number.
func HostLeases(number uint32) (first, last int64) {
	first = hostLeaseTag<<48 | int64(number)<<16
	return first, first | (1<<16 - 1)
}

// IsReservedHostLease reports whether a host's lease may be granted from the reserve.
func IsReservedHostLease(id int64) bool { return uint16(id) >= firstReserved }

// ErrChosenID is the result of CheckGrant for another ID. The SDK matches its text, which therefore
// must not change.
const ErrChosenID Refusal = "an enrolled agent cannot choose the ID of a lease: request the ID 0"

// CheckGrant returns a Refusal unless the host may be granted a lease with the given ID.
func (h *Host) CheckGrant(id int64) error {
	if !h.Owns(id) {
		return ErrChosenID
	}
	return nil
}

// CheckLease returns an error unless the host may renew or revoke an existing lease, or attach a
// key to one that it does not own. The function checkOther decides on the attached keys that Governs
// does not cover.
//
// A lease that was not granted to the host must hold one of its instances, and nothing but the keys
// of such instances. This lets a host keep the lease that it had before it enrolled. For local
// programs, only the keys count, and the caller must refuse the leases of hosts.
func (h *Host) CheckLease(store Store, id int64, keys [][]byte, checkOther func(key []byte) error) error {
	own, hasInstance := h.Owns(id) || h.Local != nil, false
	for _, key := range keys {
		c, ref := h.classify(key)
		err := h.checkService(ref)
		if err == nil && c != HostByRole {
			err = h.checkRole(key)
		}
		switch {
		case err != nil:
		case c == HostOwnInstance:
			hasInstance = true
			_, err = h.checkStored(store, ref)
		case c == HostOwnDependent:
			// Such a key may be left over from an instance that another host has since registered.
		case c == HostByRole && string(key) == Suspects+FormatLease(id):
			// The cluster attaches this key to an overdue lease, until the host renews it.
		case !own:
			return h.refuseLease(id)
		case c == HostByRole:
			err = checkOther(key)
		}
		if err != nil {
			return err
		}
	}
	if !own && !hasInstance {
		return h.refuseLease(id)
	}
	return nil
}

func (h *Host) refuseLease(id int64) error {
	return refuse("lease %s was not granted to node %s: request a new lease", FormatLease(id), h.Node)
}
