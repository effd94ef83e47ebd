package main

import (
	"context"
	"os"
	"os/exec"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/testutil/program"
	"github.com/musterhq/muster/sdk/mustertest"
)

// TestMain runs the example's main function when the test binary is started as a child process.
func TestMain(m *testing.M) {
	if os.Getenv("EXAMPLE") != "" {
		main()
		return
	}
	program.HideProfiles()
	os.Exit(m.Run())
}

func TestNoRequestFailsWhenOneOfThreeServersIsKilled(t *testing.T) {
	cluster := mustertest.Start(t, 1)
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	var servers []*exec.Cmd
	for range 3 {
		s := exec.Command(self, "--endpoints", cluster.Endpoints()[0], "--serve", "127.0.0.1:0")
		s.Env = append(os.Environ(), "EXAMPLE=1")
		if err := s.Start(); err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = s.Process.Kill(); _ = s.Wait() })
		servers = append(servers, s)
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	const all, less, done = 0, 1, 10
	state := all
	err = load(ctx, cluster.Client(), 100*time.Millisecond, func(answers map[string]int, failed int) {
		if failed > 0 && state > all { // ignore failures before all servers have registered
			t.Errorf("%d requests failed after one was killed; %v", failed, answers)
		}
		switch {
		case state == all && len(answers) == 3:
			_ = servers[0].Process.Kill()
			state = less
		case state >= less && len(answers) == 2:
			if state++; state == done {
				cancel()
			}
		}
	})
	if err != nil || state != done {
		t.Errorf("it came to state %d, %v", state, err)
	}
}
