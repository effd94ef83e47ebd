package process

import (
	"errors"
	"net"
	"os"
	"runtime"
	"runtime/debug"
	"testing"
	"time"
)

func TestProcessorTimeGrowsWithWork(t *testing.T) {
	before, err := CPU(os.Getpid())
	if err != nil {
		t.Fatal(err)
	}
	for start := time.Now(); time.Since(start) < 30*time.Millisecond; {
	}
	after, err := CPU(os.Getpid())
	if err != nil {
		t.Fatal(err)
	}
	if after <= before {
		t.Errorf("CPU time went from %v to %v during a busy loop", before, after)
	}
}

func TestTicksAddUpToTheProcessorTime(t *testing.T) {
	for busy := 0 * time.Second; busy < 300*time.Millisecond; {
		var err error
		if busy, err = CPU(os.Getpid()); err != nil {
			t.Fatal(err)
		}
	}
	user, kernel, err := Ticks(os.Getpid())
	cpu, cpuErr := CPU(os.Getpid())
	if err != nil || cpuErr != nil {
		t.Fatal(err, cpuErr)
	}
	if sum := time.Duration(user+kernel) * 10 * time.Millisecond; user == 0 || sum > cpu+20*time.Millisecond || sum < cpu-100*time.Millisecond {
		t.Errorf("%d ticks outside the kernel and %d inside, of %v", user, kernel, cpu)
	}
}

func TestAnUnknownProcessIsAnError(t *testing.T) {
	const pid = 1 << 22 // above the kernel's maximum PID
	if _, err := CPU(pid); err == nil {
		t.Error("got the CPU time of an unknown process")
	}
	if _, err := MemoryOf(pid); err == nil {
		t.Error("got the memory of an unknown process")
	}
}

func TestMemoryOf(t *testing.T) {
	m, err := MemoryOf(os.Getpid())
	if err != nil || m.Resident < 1<<20 || m.Peak < m.Resident/2 {
		t.Errorf("memory of this process: %+v, %v", m, err)
	}
}

func TestResetPeak(t *testing.T) {
	func() {
		big := make([]byte, 64<<20)
		for i := 0; i < len(big); i += 4096 {
			big[i] = 1
		}
		runtime.KeepAlive(big)
	}()
	debug.FreeOSMemory()
	before, err := MemoryOf(os.Getpid())
	if err == nil {
		err = ResetPeak(os.Getpid())
	}
	after, err2 := MemoryOf(os.Getpid())
	if err != nil || err2 != nil || after.Peak > before.Peak-32<<20 {
		t.Errorf("the peak went from %d to %d; %v, %v", before.Peak, after.Peak, err, err2)
	}
}

func TestTheListenerOfAPortIsFound(t *testing.T) {
	for _, addr := range []string{"127.0.0.1:0", "[::1]:0"} {
		ln, err := net.Listen("tcp", addr)
		if err != nil {
			t.Logf("%s: %v", addr, err) // IPv6 is unavailable
			continue
		}
		port := ln.Addr().(*net.TCPAddr).Port
		if pid, err := Listener(port); err != nil || pid != os.Getpid() {
			t.Errorf("listener of %s is %d, %v; want this process, %d", ln.Addr(), pid, err, os.Getpid())
		}
		ln.Close()
		if pid, err := Listener(port); !errors.Is(err, ErrNoListener) {
			t.Errorf("after closing, listener is %d, %v", pid, err)
		}
	}
}
