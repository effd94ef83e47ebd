package authcache

import (
	"errors"
	"os"
	"testing"
	"time"
)

// The file was written by an agent of release 0.3.0. It holds one cached read decision for the user
// anne and four write decisions for root.
func TestReleasedFileAnswersTheSameCallersInAnOutage(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		w.do(func() { w.disconnected = true })
		w.stop()
		released, err := os.ReadFile("testdata/permits-0.3.0")
		if err := errors.Join(err, os.WriteFile(w.file, released, 0o600)); err != nil {
			t.Fatal(err)
		}
		w.restart(t)
		<-time.After(requestTimeout + time.Second)

		anne, root := &Caller{Name: "anne", Password: "secret"}, &Caller{Name: "root", Password: "sesame"}
		check := func(caller *Caller, q Question, want error) {
			t.Helper()
			if got := w.Check(t.Context(), caller, q); !errors.Is(got, want) {
				t.Errorf("%s:%s, %+v: got %v; want %v", caller.Name, caller.Password, q, got, want)
			}
		}
		read := Question{Key: "/muster/v1/"}
		check(anne, read, nil)
		check(anne, Question{Key: "/"}, ErrUnknown)
		check(root, read, ErrUnknown)
		check(&Caller{Name: "anne", Password: "sesame"}, read, ErrUnknown)
		for _, kind := range []string{"inst", "health"} {
			for _, instance := range []string{"mailer/h1-mailer", "legacy/h1-legacy"} {
				write := Question{Key: "/muster/v1/" + kind + "/default/" + instance, Write: true}
				check(root, write, nil)
				check(anne, write, ErrUnknown)
			}
		}
	})
}
