package must_test

import (
	"fmt"
	"io"
	"testing"

	"github.com/musterhq/muster/internal/testutil/must"
)

type recorder struct{ failure string }

func (*recorder) Helper()             {}
func (r *recorder) Fatal(args ...any) { r.failure += fmt.Sprint(args...) }

func TestOnlyAnErrorFailsTheTest(t *testing.T) {
	for err, want := range map[error]string{nil: "", io.EOF: "EOF"} {
		var do, have recorder
		must.Do(&do, nil, err)
		if v := must.Have(7, err)(&have); v != 7 || do.failure != want || have.failure != want {
			t.Errorf("got %d and the failures %q and %q, want 7 and %q", v, do.failure, have.failure, want)
		}
	}
}

func TestGetPanicsWithTheError(t *testing.T) {
	if v := must.Get(7, nil); v != 7 {
		t.Errorf("got %d, want 7", v)
	}
	defer func() {
		if got := fmt.Sprint(recover()); got != "EOF" {
			t.Errorf("got the panic %s, want EOF", got)
		}
	}()
	must.Get(7, io.EOF)
}
