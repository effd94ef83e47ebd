package main

import (
	"context"
	"errors"
	"fmt"
	"testing"

	"github.com/musterhq/muster/sdk/mustertest"
)

func TestTheMonitorTellsWhoComesAndGoes(t *testing.T) {
	c := mustertest.Start(t, 1).Client()
	told := make(chan string, 9)
	watching, stop := context.WithCancel(t.Context())
	ended := make(chan error, 2)
	go func() {
		ended <- run(watching, c, "team", "", func(format string, args ...any) { told <- fmt.Sprintf(format, args...) })
	}()
	member, leave := context.WithCancel(t.Context())
	defer leave()
	go func() { ended <- run(member, c, "team", "anne", func(string, ...any) {}) }()
	for _, want := range []string{"anne has joined", "anne has left"} {
		if got := <-told; got != want {
			t.Errorf("told %q; want %q", got, want)
		}
		leave()
	}
	stop()
	for range 2 {
		if err := <-ended; !errors.Is(err, context.Canceled) {
			t.Error(err)
		}
	}
}
