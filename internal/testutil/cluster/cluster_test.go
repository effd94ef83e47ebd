package cluster

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"os/exec"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

func TestPortIsReservedUntilReleased(t *testing.T) {
	addr, release, err := Reserve(Loopback)
	if err != nil {
		t.Fatal(err)
	}
	defer release()
	port := int(netip.MustParseAddrPort(addr).Port())
	if _, _, err := reservePort(Loopback, port); err == nil {
		t.Fatal("reserved the same port twice")
	}
	l, err := net.Listen("tcp", addr)
	if err != nil {
		t.Fatalf("cannot listen on a reserved port: %v", err)
	}
	release()
	if _, _, err := reservePort(Loopback, port); err == nil {
		t.Fatal("reserved a port that is in use")
	}
	l.Close()
	if _, release, err = reservePort(Loopback, port); err != nil {
		t.Fatalf("cannot reserve a released port: %v", err)
	}
	release()
}

func TestPollEndsOnSuccessOrTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		start := time.Now()
		Eventually(t, time.Minute, time.Second, "three seconds pass", func() bool { return time.Since(start) >= 3*time.Second })
		if got := time.Since(start); got != 3*time.Second {
			t.Errorf("Eventually returned after %v, want 3s", got)
		}
		start, want := time.Now(), errors.New("not yet")
		err := Poll(context.Background(), time.Minute, 7*time.Second, func() error { return want })
		if got := time.Since(start); !errors.Is(err, want) || got != time.Minute {
			t.Errorf("Poll returned %v after %v, want %v after 1m", err, got, want)
		}
	})
}

// Users' modules compile this package through sdk/mustertest.
func TestImportsNeitherCoreNorTestLibraries(t *testing.T) {
	out, err := exec.CommandContext(t.Context(), "go", "list", "-deps", ".").Output()
	if err != nil {
		t.Fatal(err)
	}
	for pkg := range strings.FieldsSeq(string(out)) {
		if strings.HasPrefix(pkg, module+"/core/") || strings.HasPrefix(pkg, "go.uber.org/goleak") {
			t.Errorf("the package depends on %s", pkg)
		}
	}
}
