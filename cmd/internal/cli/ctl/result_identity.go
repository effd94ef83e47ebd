package ctl

import (
	"cmp"
	"time"

	"github.com/musterhq/muster/internal/identity/certclock"
	"github.com/musterhq/muster/internal/identity/enroll"
)

type identityRow struct {
	User  string      `json:"identity"`
	Kind  enroll.Kind `json:"kind"`
	Name  string      `json:"name"`
	State string      `json:"state"` // expired refers to the certificate, which can still be renewed
	rightsRow
	Key      enroll.Digest `json:"key"`
	Token    string        `json:"token,omitempty"`
	Enrolled time.Time     `json:"enrolled"`
	Expires  time.Time     `json:"certificate_expires,omitzero"`
	Revoked  time.Time     `json:"revoked,omitzero"`
}

func newIdentityRow(id *enroll.Identity) identityRow {
	r := identityRow{
		User: id.User(), Kind: id.Kind, Name: id.Name, State: stateActive, rightsRow: newRightsRow(id.Rights), Key: id.Key, Token: id.Token,
		Enrolled: fromNanos(id.Enrolled), Expires: fromNanos(id.NotAfter), Revoked: fromNanos(id.Revoked),
	}
	if id.Revoked != 0 {
		r.State = stateRevoked
	} else if id.Freed != 0 {
		r.State = stateFreed
	} else if id.NotAfter != 0 && certclock.Now().After(r.Expires) {
		r.State = stateExpired
	}
	return r
}

// identitiesResult is the result of "identity list", "identity revoke" and "node revoke".
type identitiesResult struct {
	Identities []identityRow `json:"identities"`
	revoked    bool
}

func (r identitiesResult) simple(t *text) {
	if r.revoked {
		t.printf("Identity %s revoked\n", r.Identities[0].User)
	} else {
		t.list(r)
	}
}

func (r identitiesResult) fields(t *text) {
	for _, id := range r.Identities {
		t.printf("\"Identity\" : %q\n\"State\" : %q\n", id.User, id.State)
		id.printFields(t)
		t.printf("\"Key\" : %q\n\"Token\" : %q\n\"Enrolled\" : %q\n\"CertificateExpires\" : %q\n\"Revoked\" : %q\n\n",
			id.Key, id.Token, localTime("", id.Enrolled), localTime("", id.Expires), localTime("", id.Revoked))
	}
}

func (r identitiesResult) table() (header []string, rows [][]string) {
	for _, id := range r.Identities {
		state := id.State
		if state == stateExpired {
			state = "expired certificate (renewable)"
		}
		rows = append(rows, []string{
			id.User, state, localTime("", id.Enrolled), cmp.Or(localTime("", id.Expires), "-"),
			id.summary(), cmp.Or(id.Token, "-"),
		})
	}
	return []string{"identity", "state", "enrolled", "certificate expires", "rights", "token"}, rows
}
