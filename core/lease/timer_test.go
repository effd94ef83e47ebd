package lease

import "testing"

func TestOnlyItsOwnMarkerMakesALeaseATimer(t *testing.T) {
	for key, want := range map[string]bool{
		"mail/marks/time/ab": true, "cron/ab-0000000000000000": true,
		"mail/marks/time/ac": false, "mail/marks/work/ab": false, "cron/ab": false, "cron/ab-0000000000000001": false, "": false,
	} {
		if got := IsTimerKey(key, 0xab); got != want {
			t.Errorf("%q: got %t, want %t", key, got, want)
		}
	}
}
