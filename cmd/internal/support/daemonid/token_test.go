package daemonid

import (
	"log/slog"
	"path/filepath"
	"testing"

	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/identity/profile"
	"github.com/musterhq/muster/internal/testutil/enrolltest"
)

func TestARefusedChangeOfRightsIsAProblemWhileItsTokenIsConfigured(t *testing.T) {
	for code, want := range map[enroll.Code]bool{
		enroll.TokenExpired: true, enroll.TokenRevoked: true, enroll.TokenSpent: false, enroll.TokenUnknown: false,
	} {
		m, log := enrolltest.Start(t, enrolltest.NewCA(nil)), slog.New(slog.DiscardHandler)
		p, err := profile.Enroll(t.Context(), filepath.Join(t.TempDir(), "identity"), m.Token(), "ann", log)
		if err != nil {
			t.Fatal(err)
		}
		m.SetAnswer(func(c enrolltest.Call, r *enroll.Response) bool {
			return c.Token == "" || enrolltest.Refuse(code)(c, r)
		})
		token := m.Token()
		token.Name = "ann"
		for range 2 { // the second round is a restart, which finds the saved refusal
			id := newIdentity(p, nil, log)
			id.Offer(&Stored{Token: &token})
			id.tryToken(t.Context(), true)
			if (id.TokenProblem() != nil) != want {
				t.Errorf("%s: got the problem %v, want a problem: %t", code, id.TokenProblem(), want)
			}
			id.Offer(&Stored{})
			if id.TokenProblem() != nil {
				t.Errorf("%s: got %v without the token", code, id.TokenProblem())
			}
		}
	}
}
