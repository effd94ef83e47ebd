package sdk

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestTheSessionClockFollowsFakeTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		clock := newClock()
		before := clock()
		<-time.After(time.Hour)
		if got := clock() - before; got != time.Hour {
			t.Errorf("the clock advanced by %v in an hour of fake time", got)
		}
	})
}
