package auth

import (
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/musterhq/muster/internal/identity/enroll"
)

// A Record is a part of the enrollment tables in a checkpoint. Its value is a version byte followed
// by JSON.
type Record struct {
	Name  string
	Value []byte
}

const recordVersion = 1

// The names of the records. The prefixes are followed by a group's name, a user name and a token's ID.
const (
	recordCounters  = "counters"
	recordLoginKeys = "login-keys"
	recordTrust     = "trust"
	recordGroup     = "group/"
	recordIdentity  = "identity/"
	recordToken     = "token/"
)

type counters struct {
	Number uint32 `json:"number"`
	Serial uint64 `json:"serial"`
}

// EnrollmentRecords returns the enrollment tables as records, sorted by name. A cluster that has
// never used enrollment or login tickets has none.
func (s *State) EnrollmentRecords() []Record {
	var records []Record
	add := func(name string, v any) {
		b, _ := json.Marshal(v) // these types always encode
		records = append(records, Record{name, append([]byte{recordVersion}, b...)})
	}
	e := &s.enrolled
	if c := (counters{e.lastNumber, e.lastSerial}); c != (counters{}) {
		add(recordCounters, c)
	}
	for _, g := range e.groups {
		add(recordGroup+g.Group, g)
	}
	for _, id := range e.identities {
		add(recordIdentity+id.User(), id)
	}
	if len(e.loginKeys) > 0 {
		add(recordLoginKeys, e.loginKeys)
	}
	for _, g := range e.grants {
		add(recordToken+g.ID, g)
	}
	if e.trust != nil {
		add(recordTrust, e.trust)
	}
	return records
}

// RestoreEnrollment returns a copy of s whose enrollment tables hold the result of
// EnrollmentRecords. It returns ErrUnknownFormat for records of a newer release.
func (s *State) RestoreEnrollment(records []Record) (*State, error) {
	n := s.amend()
	n.enrolled = enrollment{}
	for i, r := range records {
		if i > 0 && r.Name <= records[i-1].Name {
			return nil, fmt.Errorf("enrollment record %q is out of order", r.Name)
		}
		if err := n.restoreRecord(r); err != nil {
			return nil, fmt.Errorf("enrollment record %q: %w", r.Name, err)
		}
	}
	return n, nil
}

// restoreRecord adds a record to s. It relies on the order of the records, in which the counters
// come first.
func (s *State) restoreRecord(r Record) error {
	if len(r.Value) == 0 {
		return errors.New("the record is empty")
	}
	if r.Value[0] != recordVersion {
		return fmt.Errorf("%w: version %d", ErrUnknownFormat, r.Value[0])
	}
	switch e, text := &s.enrolled, r.Value[1:]; {
	case r.Name == recordCounters:
		var c counters
		err := decodeStrictly(text, &c)
		e.lastNumber, e.lastSerial = c.Number, c.Serial
		return err
	case r.Name == recordLoginKeys:
		return e.restoreLoginKeys(text)
	case r.Name == recordTrust:
		e.trust = new(enroll.Trust)
		if err := decodeStrictly(text, e.trust); err != nil {
			return err
		}
		e.sum += trustDigest(e.trust)
		return checkTrust(e.trust)
	case strings.HasPrefix(r.Name, recordGroup):
		return e.restoreGroup(r.Name[len(recordGroup):], text)
	case strings.HasPrefix(r.Name, recordIdentity):
		return s.restoreIdentity(r.Name[len(recordIdentity):], text)
	case strings.HasPrefix(r.Name, recordToken):
		return e.restoreGrant(r.Name[len(recordToken):], text)
	}
	return ErrUnknownFormat
}

var errInconsistent = errors.New("the record contradicts its name or the other records")

func (s *State) restoreIdentity(user string, text []byte) error {
	e, id := &s.enrolled, new(enroll.Identity)
	if err := decodeStrictly(text, id); err != nil {
		return err
	}
	if err := errors.Join(checkIdentity(id.Kind, id.Name, id.Key), s.checkNotUser(id.Kind, id.Name)); err != nil {
		return err
	}
	if id.User() != user || id.Number == 0 || id.Number > min(e.lastNumber, MaxIdentityNumber) || !slices.IsSorted(id.Roles) {
		return errInconsistent
	}
	e.identities = append(e.identities, id)
	e.sum += identityDigest(id)
	return nil
}

func (e *enrollment) restoreGroup(name string, text []byte) error {
	g := new(enroll.Rights)
	if err := decodeStrictly(text, g); err != nil {
		return err
	}
	if g.Group != name || !slices.IsSorted(g.Roles) || !slices.IsSorted(g.LocalRoles) || !areSorted(g.UnixUsers) {
		return errInconsistent
	}
	e.groups = append(e.groups, g)
	e.sum += groupDigest(g)
	return nil
}

func (e *enrollment) restoreGrant(id string, text []byte) error {
	g := new(enroll.Grant)
	if err := decodeStrictly(text, g); err != nil {
		return err
	}
	if g.ID != id || !isDigest(g.Secret) || g.Serial > e.lastSerial || !slices.IsSorted(g.Roles) {
		return errInconsistent
	}
	e.grants = append(e.grants, g)
	e.sum += grantDigest(g)
	return nil
}
