package auth_test

import (
	"crypto/sha256"
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/core/spec"
)

func TestLoginKeysChangeAsInTheModel(t *testing.T) {
	t.Parallel()
	r := &enrollmentRun{state: newCluster(t).State, model: spec.NewEnrollment()}
	rng, revision := rand.New(rand.NewPCG(1, 2)), r.state.Revision
	for step := range 400 {
		public := sha256.Sum256([]byte{byte(rng.IntN(auth.MaxLoginKeys + 20))})
		k := auth.NewLoginKey(public[:])
		k = [...]auth.LoginKey{k, k, k, k, k, k, k[1:], k + "\n"}[rng.IntN(8)]
		body, user := (&auth.Change{AddLoginKey: k}).Encode(), [...]string{"", "", "", "root", "nobody"}[rng.IntN(5)]
		want := r.model.Apply(r.accounts(), body, user, start)
		next, err := r.state.ApplyChange(body, user, start, 1)
		if (err == nil) != (want.Refusal == "") {
			t.Fatalf("step %d: %q by %q: %v, want %+v", step, k, user, err, want)
		} else if err != nil {
			continue
		}
		if got, want := fmt.Sprint(next.LoginKeys()), fmt.Sprint(r.model.LoginKeys()); got != want || next.Revision != revision {
			t.Fatalf("step %d: revision %d has %s, want revision %d with %s", step, next.Revision, got, revision, want)
		}
		if same := records(next) == records(r.state); (next.Sum() == r.state.Sum()) != same {
			t.Fatalf("step %d: %v became %v; want unchanged = %t", step, r.state, next, same)
		}
		if r.state, err = restored(next).RestoreEnrollment(next.EnrollmentRecords()); err != nil || r.state.Sum() != next.Sum() {
			t.Fatalf("step %d: %v is restored as %v, %v", step, next, r.state, err)
		}
	}
	if n := len(r.state.LoginKeys()); n != auth.MaxLoginKeys {
		t.Errorf("the run ended with %d keys, so it did not reach the limit", n)
	}
}

func TestDamagedLoginKeysAreNotRestored(t *testing.T) {
	t.Parallel()
	k := auth.NewLoginKey(make([]byte, 32))
	for _, text := range []string{`[]`, `["short"]`, `{}`, fmt.Sprintf("[%q,%q]", k, k)} {
		if _, err := auth.New().RestoreEnrollment([]auth.Record{{Name: "login-keys", Value: []byte("\x01" + text)}}); err == nil {
			t.Errorf("%s was accepted", text)
		}
	}
}
