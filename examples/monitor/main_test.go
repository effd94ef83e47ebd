package main

import (
	"context"
	"errors"
	"fmt"
	"testing"

	"github.com/musterhq/muster/sdk/mustertest"
)

func TestMonitorReportsJoinsAndLeaves(t *testing.T) {
	c := mustertest.Start(t, 1).Client()
	lines := make(chan string, 9)
	watching, stop := context.WithCancel(t.Context())
	ended := make(chan error, 2)
	go func() {
		ended <- run(watching, c, "team", "", func(format string, args ...any) { lines <- fmt.Sprintf(format, args...) })
	}()
	member, leave := context.WithCancel(t.Context())
	defer leave()
	go func() { ended <- run(member, c, "team", "anne", func(string, ...any) {}) }()
	for _, want := range []string{"anne has joined", "anne has left"} {
		if got := <-lines; got != want {
			t.Errorf("logged %q; want %q", got, want)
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
