package reaper

import (
	"errors"
	"os/exec"
	"runtime"
	"sync"
	"syscall"
	"testing"
)

func TestCollectTakesEveryChildButThoseThatAreAwaited(t *testing.T) {
	stray, excepted := exec.Command("true"), exec.Command("sh", "-c", "exit 4")
	if err := errors.Join(stray.Start(), excepted.Start()); err != nil {
		t.Fatal(err)
	}

	var collector sync.WaitGroup
	done := make(chan struct{})
	collector.Go(func() {
		for {
			select {
			case <-done:
				return
			default:
				Collect(excepted.Process.Pid)
				runtime.Gosched()
			}
		}
	})
	defer collector.Wait()
	defer close(done)

	for i := range 100 {
		if i == 50 {
			err := excepted.Wait()
			if excepted.ProcessState.ExitCode() != 4 {
				t.Errorf("the excepted child: got %v, want exit status 4", err)
			}
		}
		cmd := exec.Command("sh", "-c", "exit 3")
		err := Run(cmd)
		if cmd.ProcessState.ExitCode() != 3 {
			t.Fatalf("command %d: got %v, want exit status 3", i, err)
		}
	}
	if !Collect(0) || syscall.Kill(stray.Process.Pid, 0) == nil {
		t.Error("the stray child was not collected")
	}
}
