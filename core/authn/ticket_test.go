package authn

import (
	"testing"

	"go.etcd.io/etcd/api/v3/authpb"

	"github.com/musterhq/muster/core/auth"
)

var annsLogin = Attempt{Name: "ann", Password: "right"}

// withKey returns s with the public key of a member as its newest login key.
func withKey(tb testing.TB, s *auth.State, member *Tickets) *auth.State {
	tb.Helper()
	key, _ := member.Key(s)
	s, err := s.ApplyChange((&auth.Change{AddLoginKey: key}).Encode(), "", 1, 1)
	if err != nil {
		tb.Fatal(err)
	}
	return s
}

func TestATicketHoldsOnlyForItsUserPasswordAndCluster(t *testing.T) {
	t.Parallel()
	issuer := NewTickets()
	s := withKey(t, stateWith(t, 1, "right"), issuer)
	ticket := issuer.Issue(s, annsLogin)
	for name, c := range map[string]struct {
		state   *auth.State
		attempt Attempt
		ticket  string
		valid   bool
	}{
		"at another member":             {s, annsLogin, ticket, true},
		"after an unrelated change":     {withKey(t, auth.Restore(true, 9, s.Users(), nil), issuer), annsLogin, ticket, true},
		"with a wrong password":         {s, Attempt{Name: "ann", Password: "wrong"}, ticket, false},
		"for a user with the same hash": {s, Attempt{Name: "anna", Password: "right"}, ticket, false},
		"after a change of password":    {withKey(t, stateWith(t, 2, "new"), issuer), annsLogin, ticket, false},
		"for a user added again":        {withKey(t, stateWith(t, 3, "right"), issuer), annsLogin, ticket, false},
		"for a deleted user":            {withKey(t, auth.New(), issuer), annsLogin, ticket, false},
		"in another cluster":            {withKey(t, auth.Restore(true, 1, s.Users(), nil), NewTickets()), annsLogin, ticket, false},
		"signed with an unlisted key":   {s, annsLogin, NewTickets().Issue(s, annsLogin), false},
	} {
		if valid, _ := NewTickets().Check(c.state, c.attempt, c.ticket); valid != c.valid {
			t.Errorf("%s: valid is %t", name, valid)
		}
	}
}

func TestAWrongPasswordSpoilsOnlyItsTicket(t *testing.T) {
	t.Parallel()
	member := NewTickets()
	s := withKey(t, stateWith(t, 1, "right"), member)
	spoiled, other := member.Issue(s, annsLogin), member.Issue(s, annsLogin)
	member.Check(s, Attempt{Name: "ann", Password: "wrong"}, spoiled)
	if valid, _ := member.Check(s, annsLogin, spoiled); valid {
		t.Error("a ticket allowed a second guess")
	}
	if valid, _ := member.Check(s, annsLogin, other); !valid {
		t.Error("another ticket of the user was refused")
	}
}

func TestATicketIsDueForReplacementLongBeforeItsKeyIsDropped(t *testing.T) {
	t.Parallel()
	member := NewTickets()
	s := withKey(t, stateWith(t, 1, "right"), member)
	ticket := member.Issue(s, annsLogin)
	for newer := range auth.MaxLoginKeys + 1 {
		valid, recent := member.Check(s, annsLogin, ticket)
		if _, own := member.Key(s); valid != (newer < auth.MaxLoginKeys) || recent != (newer < auth.MaxLoginKeys/2) || own != recent {
			t.Fatalf("with %d newer keys: valid %t, recent %t, recent at its member %t", newer, valid, recent, own)
		}
		s = withKey(t, s, NewTickets())
	}
}

func FuzzTicket(f *testing.F) {
	issuer := NewTickets()
	s := withKey(f, auth.Restore(true, 1, []*authpb.User{{Name: []byte("ann"), Password: []byte("hash")}}, nil), issuer)
	genuine, _ := ticketEncoding.DecodeString(issuer.Issue(s, annsLogin))
	for _, at := range []uint{0, keyAt, nonceAt, proofAt, signatureAt} {
		f.Add("none", at, byte(1))
	}
	f.Add("", uint(0), byte(0))
	f.Fuzz(func(t *testing.T, text string, at uint, flip byte) {
		if valid, _ := NewTickets().Check(s, annsLogin, text); valid {
			t.Errorf("%q was accepted", text)
		}
		changed := []byte(string(genuine))
		changed[at%ticketSize] ^= flip
		if valid, _ := NewTickets().Check(s, annsLogin, ticketEncoding.EncodeToString(changed)); valid != (flip == 0) {
			t.Errorf("with byte %d changed by %#x, valid is %t", at%ticketSize, flip, valid)
		}
	})
}
