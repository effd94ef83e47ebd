package server

import (
	"errors"
	"strings"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/musterhq/muster/internal/identity/profile"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

func TestCloseWithinTimesOut(t *testing.T) {
	stuck, gone := make(chan struct{}), make(chan struct{})
	err := closeWithin(time.Millisecond, func() error {
		defer close(gone)
		<-stuck
		return nil
	})
	if !errors.Is(err, errCloseLimit) {
		t.Errorf("%v", err)
	}
	close(stuck)
	<-gone
}

func TestCloseWithinReturnsTheCloseError(t *testing.T) {
	want := errors.New("no room for a checkpoint")
	if err := closeWithin(time.Hour, func() error { return want }); !errors.Is(err, want) {
		t.Errorf("%v", err)
	}
}

func TestNextStepsUseSudoOnlyForThePackagedProfile(t *testing.T) {
	for dir, want := range map[string]int{profile.Default: 0, "/home/anne/admin": 0, profile.SystemDir: 5} {
		var out strings.Builder
		printNextSteps(&out, dir, "data")
		if strings.Count(out.String(), "sudo muster ctl") != want {
			t.Errorf("with the profile %s: %s", dir, &out)
		}
	}
}
