package cluster

import (
	"context"
	"errors"
	"os/exec"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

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
