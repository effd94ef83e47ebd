package quickstart

import (
	"runtime"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

func TestOnlyCtlIsTuned(t *testing.T) {
	for line, want := range map[string]bool{
		"muster ctl get a": true, "/bin/etcdctl get a": true,
		"muster server": false, "muster agent ctl": false, "etcd --name a": false, "muster": false, "": false,
	} {
		if got := isCtl(strings.Fields(line)); got != want {
			t.Errorf("%q: got %v, want %v", line, got, want)
		}
	}
}

func TestALongCommandGetsItsProcessorsBack(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(0))
	runtime.SetDefaultGOMAXPROCS()
	all := runtime.GOMAXPROCS(0)

	for variable, want := range map[string]int{"": 1, "2": all} {
		t.Setenv("GOMAXPROCS", variable)
		synctest.Test(t, func(t *testing.T) {
			useOneProcessor()
			first := runtime.GOMAXPROCS(0)
			<-time.After(2 * duration)
			if later := runtime.GOMAXPROCS(0); first != want || later != all {
				t.Errorf("GOMAXPROCS=%s: got %d and then %d, want %d and then %d", variable, first, later, want, all)
			}
		})
	}
}
